package attach

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// State is the state of an attachment; the values are stable.
type State string

// The states of an attachment.
const (
	StateConnecting State = "connecting" // no authenticated packet has arrived since the start
	StateUp         State = "up"         // it is alive, and its prefixes are announced
	StateDown       State = "down"       // it was up before, or its interface or socket cannot be opened
)

// ModeWireGuard is the mode of a plain WireGuard peer; routers have those of conf.Mode.
const ModeWireGuard = "wireguard"

// The modes of an OpenVPN server and of its clients.
const (
	ModeServer = "server"
	ModeClient = "client"
)

// Status is a snapshot of one attachment. JSON-stable. Secrets are not in it.
type Status struct {
	Name       string         `json:"name"`
	Interface  string         `json:"interface"`
	State      State          `json:"state"`
	Since      time.Time      `json:"since"`     // when the state began
	Mode       string         `json:"mode"`      // static, tls-server, tls-client, server, client or wireguard
	Transport  string         `json:"transport"` // udp, tcp-listen or tcp-connect
	Cipher     string         `json:"cipher,omitempty"`
	Digest     string         `json:"digest,omitempty"`
	TLSVersion string         `json:"tlsVersion,omitempty"`
	Local      netip.AddrPort `json:"local,omitzero"`
	Peer       netip.AddrPort `json:"peer,omitzero"` // the router's outer address
	Prefixes   []netip.Prefix `json:"prefixes"`
	Priority   uint16         `json:"priority"`
	Keys       uint64         `json:"keys"`           // the number of negotiated keys, in the TLS modes
	Restarts   uint64         `json:"restarts"`       // the number of connections that have ended
	Heard      time.Time      `json:"heard,omitzero"` // when the last authenticated packet arrived
	LastError  string         `json:"lastError,omitempty"`
	PublicKey  string         `json:"publicKey,omitempty"` // the key of a WireGuard peer
	LockedOut  bool           `json:"lockedOut,omitempty"` // the peer's clock went back, and WireGuard refuses its handshakes
	// MeshRoutes says that a server pushes the routes of the mesh.
	MeshRoutes bool `json:"meshRoutes,omitempty"`
	// LacksRoutes says that a client with prefixes has connected before the mesh got one of its routes.
	LacksRoutes bool `json:"-"`
	// InPlace says that a server or the end of a tunnel reads its OpenVPN file in place.
	InPlace bool `json:"inPlace,omitempty"`
	// CannotStart says that this gateway lacks the interface or the socket of a tunnel, or refuses a pushed option. LastError has the cause.
	CannotStart bool `json:"cannotStart,omitempty"`
	// Expires has the earliest expiry of each kind of certificate or CRL; see conf.CertificateHealth.Expires.
	Expires map[string]time.Time `json:"expires,omitempty"`
	// Findings are the warnings and notes about an OpenVPN entry. Their texts do not name that entry.
	Findings []core.Finding `json:"findings,omitempty"`
	Counters
}

// setCertificates adds the expiry dates, the warnings and the note of h to the status. It returns h.Fault, which says why
// no peer that verifies certificates can connect. The caller must report that fault.
func (s *Status) setCertificates(h conf.CertificateHealth) (fault string) {
	s.Expires = h.Expires
	for _, cause := range h.Warnings {
		s.Findings = append(s.Findings, certificateFinding(cause))
	}
	if h.Note != "" {
		s.Findings = append(s.Findings, core.Finding{
			Check: check.OpenVPNCertificate, Note: true, Cause: h.Note,
			Fix: "none is needed if the peers have that CA; otherwise add it to the file of the CA",
		})
	}
	return h.Fault
}

func certificateFinding(cause string) core.Finding {
	const fix = "renew it; a new certificate needs meshd reload, and a new CRL does not"
	return core.Finding{Check: check.OpenVPNCertificate, Cause: cause, Fix: fix}
}

// Counters are the totals since the attachment was started. They count the packets inside the tunnel.
type Counters struct {
	RxPackets uint64 `json:"rxPackets"` // from the router
	RxBytes   uint64 `json:"rxBytes"`
	TxPackets uint64 `json:"txPackets"` // to the router
	TxBytes   uint64 `json:"txBytes"`
	// Dropped counts the dropped packets by reason. The reasons of openvpn.Reason are for outer packets, and DropSource
	// and DropLinkLocal are for the router's inner packets.
	Dropped map[string]uint64 `json:"dropped,omitempty"`
}

// Reasons to drop packets of a router.
const (
	DropSource    = "source"    // neither from its prefixes nor from its tunnel addresses
	DropLinkLocal = "linklocal" // from a link-local or unspecified IPv6 address
)

// DropIPv6Source is DropSource for the IPv6 packets of WireGuard peers. wireguard-go does not report the source of a
// dropped packet. So this reason also includes the link-local packets, which DropLinkLocal counts for a router.
const DropIPv6Source = "ipv6_source"

// DropSendBuffer is the reason for packets to WireGuard peers that found the send buffer full.
const DropSendBuffer = "send_buffer_full"

func (c *Counters) add(e openvpn.Counters) {
	if c.Dropped == nil {
		c.Dropped = make(map[string]uint64)
	}
	c.RxPackets += e.InPackets
	c.RxBytes += e.InBytes
	c.TxPackets += e.OutPackets
	c.TxBytes += e.OutBytes
	for reason, n := range e.Dropped {
		c.Dropped[reason.String()] += n
	}
}

// setConnection copies the details of an OpenVPN connection into the status. It sets neither the state nor the counters.
func (s *Status) setConnection(e openvpn.Status) {
	s.Cipher = string(e.Cipher)
	s.Digest = string(e.Digest)
	s.Since = e.Since
	s.TLSVersion = e.TLSVersion
	s.Local = e.Local
	s.Peer = e.Peer
	s.Keys = e.Keys
	s.Restarts = e.Restarts
	s.Heard = e.Heard
	s.LastError = e.LastError
}

// Describe returns a line for each attached peer, for the review of who has access.
func Describe(all []Status) (lines []string) {
	kinds := map[string]string{"wireguard": "WireGuard peer", ModeServer: "OpenVPN server", ModeClient: "OpenVPN client"}
	for _, s := range all {
		kind := cmp.Or(kinds[s.Mode], "OpenVPN router")
		lines = append(lines, fmt.Sprintf("%s %s with %s", kind, s.Name, cmp.Or(textfmt.List(s.Prefixes, len(s.Prefixes)), "no prefix")))
	}
	return lines
}
