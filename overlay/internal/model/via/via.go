// Package via has the one type that says how a gateway is reached: directly, from a second port,
// over TLS or through a relay. Other packages find, compare and store these paths; only package link sends along one.
package via

import (
	"crypto/sha256"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Path is a path to a gateway: direct over UDP, from a second UDP port, over TLS, or through a relay. It is
// comparable, and the zero value is no path.
type Path struct{ name netip.AddrPort }

// Paths that have no address are named by addresses that no host has: from the discard prefix (RFC
// 6666) and the dummy prefix (RFC 9780).
var (
	relays = netip.MustParsePrefix("100::/64")
	lines  = netip.MustParsePrefix("100:0:0:1::/64")
)

// Direct is the path to an underlay address. Records and tickets name such addresses and cannot name
// other paths: an address in the two reserved prefixes gives no path.
func Direct(a netip.AddrPort) Path { return Path{Named(a).Addr()} }

// Relayed is the path to a gateway through a relay.
func Relayed(relay, to trust.GatewayID) Path {
	return within(relays, 1, slices.Concat(relay[:], to[:]))
}

// TLS is the path to the other end of a TLS connection.
func TLS(end netip.AddrPort) Path {
	text, _ := end.MarshalText() // never fails
	return within(lines, tlsPort, text)
}

// SecondPort is the path to an address of a gateway from another UDP port than the usual one.
func SecondPort(to trust.GatewayID, at netip.AddrPort) Path {
	text, _ := at.MarshalText() // never fails
	return within(lines, secondPort, slices.Concat(to[:], text))
}

// The port of a name tells apart the two kinds of path in the dummy prefix.
const (
	tlsPort    = 1
	secondPort = 2
)

func within(p netip.Prefix, port uint16, what []byte) Path {
	sum := sha256.Sum256(what)
	a := p.Addr().As16()
	copy(a[8:], sum[:8])
	return Path{netip.AddrPortFrom(netip.AddrFrom16(a), port)}
}

// Name stands for the path towards QUIC and WireGuard, which know only addresses.
func (w Path) Name() netip.AddrPort { return w.name }

// Named is the inverse of Name.
func Named(name netip.AddrPort) Path {
	return Path{netip.AddrPortFrom(name.Addr().Unmap(), name.Port())}
}

// Addr is the address of a direct path; the zero value for others.
func (w Path) Addr() netip.AddrPort {
	if !w.IsDirect() {
		return netip.AddrPort{}
	}
	return w.name
}

// IsValid reports whether it leads anywhere.
func (w Path) IsValid() bool { return w.name.IsValid() }

// IsDirect reports whether it leads by UDP to an address of the underlay.
func (w Path) IsDirect() bool { return w.IsValid() && !w.IsRelayed() && !lines.Contains(w.name.Addr()) }

// IsRelayed reports whether it leads through a relay.
func (w Path) IsRelayed() bool { return relays.Contains(w.name.Addr()) }

// IsTLS reports whether it leads over TLS.
func (w Path) IsTLS() bool { return lines.Contains(w.name.Addr()) && !w.IsSecondPort() }

// IsSecondPort reports whether it begins at a second UDP port of this gateway.
func (w Path) IsSecondPort() bool {
	return w.name.Port() == secondPort && lines.Contains(w.name.Addr())
}

// Compare is a total order.
func (w Path) Compare(other Path) int { return w.name.Compare(other.name) }

// Host is String without the port, which does not identify a gateway.
func (w Path) Host() string {
	if w.IsDirect() {
		return w.name.Addr().String()
	}
	return w.String()
}

// MarshalText is String, for logs in JSON.
func (w Path) MarshalText() ([]byte, error) { return []byte(w.String()), nil }

// String is for logs and errors.
func (w Path) String() string {
	switch {
	case w.IsRelayed():
		return "a relay"
	case w.IsTLS():
		return "a connection over TLS"
	case w.IsSecondPort():
		return "a second source port"
	}
	return w.name.String()
}
