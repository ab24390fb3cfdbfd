// Package release is the part of the library's public API that the membership simulator uses, as interfaces, so
// that gateways of two releases can run in one process. Packages current and previous implement them.
package release

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"time"
)

// Release is one version of package overlay.
type Release interface {
	// Init creates a mesh, and returns its first gateway and the recovery secret.
	Init(h Host, site string, prefix netip.Prefix) (Identity, string, error)
	// Join enrols a gateway. With the ticket of an organisation, first has its site and its prefixes.
	Join(ctx context.Context, h Host, ticket string, first Identity) (Identity, error)
	Open(ctx context.Context, h Host) (Gateway, error)
	NewRecoverySecret() string
}

// Gateway is a running overlay.Mesh without a data path.
type Gateway interface {
	Status() Status
	Close() error
	Done() <-chan struct{}

	Ticket(TicketRequest) (Ticket, error)
	Cancel(ticket string) error
	Members() ([]Member, error)
	// Remove returns the IDs of the revoked gateways and of the cancelled tickets.
	Remove(name string) (gateways, tickets []string, err error)
	Widen(ctx context.Context, name string, prefix netip.Prefix) error
	Narrow(ctx context.Context, name string, prefix netip.Prefix) error
	AddIssuer(ctx context.Context, name string) error
	SetACL(text string) error
	Leave(ctx context.Context) error
	Rotate(ctx context.Context) error
	Recover(ctx context.Context, req RecoverRequest) (Recovery, error)
}

// Signer is what a Gateway of the current release can do in addition.
type Signer interface {
	Apply(ctx context.Context, acl string) error
	RevokeIssuer(ctx context.Context, name string) error
}

// Host is the disk, network and clock of one machine.
type Host struct {
	Store        Store
	ListenPacket func(ctx context.Context, port uint16) (net.PacketConn, error)
	LocalAddrs   func() []netip.Addr
	Now          func() time.Time
	Seeds        []netip.AddrPort
	Logger       *slog.Logger
}

// Store is overlay.Store.
type Store interface {
	Load(name string) ([]byte, error)
	Save(name string, b []byte) error
	Delete(name string) error
	Lock() (unlock func() error, err error)
}

// Identity is what a first certificate says.
type Identity struct {
	ID, Name, Site string
	Prefixes       []netip.Prefix
	NotAfter       time.Time
}

// Status is a part of overlay.Status.
type Status struct {
	ID       string
	Issuer   bool
	NotAfter time.Time
	Granted  []netip.Prefix
	Peers    map[string]string       // the overlay.PeerState by ID
	Routes   map[netip.Prefix]string // the gateway's name, own routes included
	Warnings []string
	ACL      ACL
	Signers  []string
}

// ACL is a part of overlay.Policy.
type ACL struct{ Text, Missing string }

// TicketRequest has fields of overlay.TicketRequest. A release that lacks one that is set refuses the request.
type TicketRequest struct {
	Site       string
	Gateway    string
	Prefixes   []netip.Prefix
	TTL        time.Duration
	SitePrefix string       `json:",omitzero"`
	Uses       int          `json:",omitzero"`
	Ephemeral  bool         `json:",omitzero"`
	Leaf       bool         `json:",omitzero"`
	Pool       netip.Prefix `json:",omitzero"`
}

// Ticket is a ticket with its secret.
type Ticket struct {
	ID, Text string
	Expiry   time.Time
}

// Member is a part of overlay.Member.
type Member struct {
	ID       string
	NotAfter time.Time
}

// RecoverRequest is overlay.RecoverRequest.
type RecoverRequest struct {
	Secret, Next, Plan  string
	Without             []string
	Stolen, KeepIssuers bool
}

// Recovery is a part of overlay.Recovery.
type Recovery struct {
	Members []Member
	Plan    string
	Behind  []string
}
