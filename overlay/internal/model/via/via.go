// Package via has the one type that says how a gateway is reached: directly, from a second port,
// over TLS or through a relay. Other packages find, compare and store these paths; only package link sends along one.
package via

import (
	"crypto/sha256"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Path is a path to a gateway: direct over UDP, from a second UDP port, over TLS, or through a relay, which is a third
// gateway that forwards the encrypted packets. It is comparable, and the zero value is no path.
type Path struct{ name netip.AddrPort }

// QUIC and WireGuard identify a remote end only by an address and port. A path that is not direct therefore has a
// synthetic address as its name, from a prefix that no host uses.
var (
	relayPrefix = netip.MustParsePrefix("100::/64")       // the discard prefix (RFC 6666), for relayed paths
	dummyPrefix = netip.MustParsePrefix("100:0:0:1::/64") // the dummy prefix (RFC 9780), for TLS and second-port paths
)

// Direct returns the path to an underlay address. For an address in one of the two reserved prefixes, Direct returns
// the zero Path. The addresses in records and tickets therefore cannot name other kinds of path.
func Direct(a netip.AddrPort) Path {
	underlay := Named(a).Addr() // zero if a lies in a reserved prefix
	return Path{underlay}
}

// Relayed is the path to a gateway through a relay.
func Relayed(relay, to trust.GatewayID) Path {
	const anyPort = 1 // the prefix alone marks a relayed path, so the port has no meaning
	return syntheticPath(relayPrefix, anyPort, slices.Concat(relay[:], to[:]))
}

// TLS is the path to the other end of a TLS connection.
func TLS(end netip.AddrPort) Path {
	text, _ := end.MarshalText() // never fails
	return syntheticPath(dummyPrefix, tlsPort, text)
}

// SecondPort is the path to an address of a gateway from another UDP port than the usual one.
func SecondPort(to trust.GatewayID, at netip.AddrPort) Path {
	text, _ := at.MarshalText() // never fails
	return syntheticPath(dummyPrefix, secondPort, slices.Concat(to[:], text))
}

// The port of a name tells apart the two kinds of path in the dummy prefix.
const (
	tlsPort    = 1
	secondPort = 2
)

// syntheticPath returns a path whose name has the given port and an address in the /64 prefix p. The host part of
// that address is a hash of what, which identifies the path.
func syntheticPath(p netip.Prefix, port uint16, what []byte) Path {
	sum := sha256.Sum256(what)
	a := p.Addr().As16()
	copy(a[8:], sum[:8])
	return Path{netip.AddrPortFrom(netip.AddrFrom16(a), port)}
}

// Name returns the address that represents the path towards QUIC and WireGuard, which know only addresses.
func (w Path) Name() netip.AddrPort { return w.name }

// Named is the inverse of Name.
func Named(name netip.AddrPort) Path {
	return Path{netip.AddrPortFrom(name.Addr().Unmap(), name.Port())}
}

// Addr returns the underlay address of a direct path, and the zero value for other paths.
func (w Path) Addr() netip.AddrPort {
	if !w.IsDirect() {
		return netip.AddrPort{}
	}
	return w.name
}

// IsValid reports whether w is a path, which the zero value is not.
func (w Path) IsValid() bool { return w.name.IsValid() }

// IsDirect reports whether the path leads from the usual UDP port to an address of the underlay.
func (w Path) IsDirect() bool {
	return w.IsValid() && !w.IsRelayed() && !dummyPrefix.Contains(w.name.Addr())
}

// IsRelayed reports whether the path leads through a relay.
func (w Path) IsRelayed() bool { return relayPrefix.Contains(w.name.Addr()) }

// IsTLS reports whether the path uses a TLS connection.
func (w Path) IsTLS() bool { return dummyPrefix.Contains(w.name.Addr()) && !w.IsSecondPort() }

// IsSecondPort reports whether the path begins at a second UDP port of this gateway.
func (w Path) IsSecondPort() bool {
	return w.name.Port() == secondPort && dummyPrefix.Contains(w.name.Addr())
}

// Compare is a total order.
func (w Path) Compare(other Path) int { return w.name.Compare(other.name) }

// Host is like String, but omits the port of a direct path, because a port does not identify a gateway.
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
