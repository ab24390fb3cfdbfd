package meshtypes

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"time"
)

// Organisation is a part of a mesh with its own issuers (intermediate CAs), and the constraints on what they may
// certify. JSON-stable.
type Organisation struct {
	Name       string         `json:"name"`            // empty for the founder's, which has no constraints
	SitePrefix string         `json:"sitePrefix"`      // the start of all its site names
	Ranges     []netip.Prefix `json:"ranges"`          // the address ranges that contain its prefixes
	Relay      bool           `json:"relay,omitempty"` // its gateways may be permitted to relay
}

// FirstGateway is the first gateway of an organisation, which certifies itself. The fields are as in InitRequest.
type FirstGateway struct {
	Site, Gateway string
	Prefixes      []netip.Prefix
	Closed        bool
}

// InitRequest describes the mesh that Init creates.
type InitRequest struct {
	// Mesh is the display name of the mesh: labels of lower-case letters, digits and hyphens, joined by dots, at
	// most 63 characters. Required.
	Mesh string
	// Site is the name of the first site, in the same syntax. Required.
	Site string
	// Gateway is the name of its first gateway; empty means "gw-" and the site.
	Gateway string
	// Prefixes are what the first gateway may announce.
	Prefixes []netip.Prefix
	// Closed has no effect, because every organisation begins with a Document that denies the other organisations.
	Closed bool
	// Now reads the wall clock; nil means time.Now.
	Now func() time.Time
	// Authorities are the three to seven public keys (see AuthorityKey) of a multi-party root CA, of which more
	// than half must sign. Such a mesh has no recovery secret, and its first gateway belongs to Organisation.
	Authorities  []string
	Organisation Organisation
}

// InitResult is what Init created.
type InitResult struct {
	Mesh      string
	MeshID    MeshID
	Gateway   string
	Site      string
	GatewayID GatewayID
	// Recovery is the only thing that can replace a lost or stolen root CA key. Show it to the operator once; it
	// is stored nowhere.
	Recovery Secret
}

// JoinOptions say how Join reaches the mesh. The zero value is usable.
type JoinOptions struct {
	// Port is the local UDP port; zero means a free one.
	Port uint16
	// ListenPacket opens the port; nil means a socket of the host, as in Config.
	ListenPacket func(ctx context.Context, port uint16) (net.PacketConn, error)
	// Logger receives the log; nil means that nothing is logged.
	Logger *slog.Logger
	// Now reads the wall clock; nil means time.Now.
	Now func() time.Time
	// First describes the first gateway of a new organisation. It is required with a ticket that creates an organisation
	// (see TicketRequest.SitePrefix), and refused with other tickets.
	First FirstGateway
	// Seeds and SeedNames are tried beside the seeds of the ticket, and their addresses are stored with the ticket's seeds.
	// Seeds, SeedNames and LookupHost are as in Config.
	Seeds      []netip.AddrPort
	SeedNames  []string
	LookupHost func(ctx context.Context, host string) ([]netip.Addr, error)
}

// JoinResult describes the new gateway and its certificate.
type JoinResult struct {
	Mesh      string
	MeshID    MeshID
	Gateway   string
	Site      string
	GatewayID GatewayID
	Prefixes  []netip.Prefix
	NotAfter  time.Time
	Ephemeral bool // see TicketRequest
	Leaf      bool // see TicketRequest
}
