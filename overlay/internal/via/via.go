// Package via has the one type that says how a gateway is reached. Whoever finds, compares and
// keeps ways hands them on; only the port knows how to send along one.
package via

import (
	"crypto/sha256"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// Way leads to a gateway: directly by UDP, over TLS, or through a relay. It is comparable, and
// the zero value leads nowhere.
type Way struct{ name netip.AddrPort }

// The names of ways that are no addresses lie where nobody is: in the prefix whose packets every
// network discards (RFC 6666), and in that for addresses that are none (RFC 9780).
var (
	relays = netip.MustParsePrefix("100::/64")
	lines  = netip.MustParsePrefix("100:0:0:1::/64")
)

// Direct is the way to an address of the underlay. Records and tickets name those, and cannot
// name any other way: where nobody is, it leads nowhere.
func Direct(a netip.AddrPort) Way { return Way{Named(a).Addr()} }

// Through is the way to a gateway through a relay.
func Through(relay, to trust.GatewayID) Way { return within(relays, slices.Concat(relay[:], to[:])) }

// Line is the way to the other end of a TLS connection.
func Line(end netip.AddrPort) Way {
	text, _ := end.MarshalText() // never fails
	return within(lines, text)
}

func within(p netip.Prefix, what []byte) Way {
	sum := sha256.Sum256(what)
	a := p.Addr().As16()
	copy(a[8:], sum[:8])
	return Way{netip.AddrPortFrom(netip.AddrFrom16(a), 1)}
}

// Name stands for the way towards QUIC and WireGuard, which know nothing but addresses.
func (w Way) Name() netip.AddrPort { return w.name }

// Named is the way that has a name.
func Named(name netip.AddrPort) Way {
	return Way{netip.AddrPortFrom(name.Addr().Unmap(), name.Port())}
}

// Addr is where a direct way leads; of all others the zero value.
func (w Way) Addr() netip.AddrPort {
	if !w.IsDirect() {
		return netip.AddrPort{}
	}
	return w.name
}

// IsValid reports whether it leads anywhere.
func (w Way) IsValid() bool { return w.name.IsValid() }

// IsDirect reports whether it leads by UDP to an address of the underlay.
func (w Way) IsDirect() bool { return w.IsValid() && !w.IsRelayed() && !w.IsLine() }

// IsRelayed reports whether it leads through a relay.
func (w Way) IsRelayed() bool { return relays.Contains(w.name.Addr()) }

// IsLine reports whether it leads over TLS.
func (w Way) IsLine() bool { return lines.Contains(w.name.Addr()) }

// Compare is a total order.
func (w Way) Compare(other Way) int { return w.name.Compare(other.name) }

// Host is String without the port, which tells nothing about who is there.
func (w Way) Host() string {
	if w.IsDirect() {
		return w.name.Addr().String()
	}
	return w.String()
}

// MarshalText is String, for logs in JSON.
func (w Way) MarshalText() ([]byte, error) { return []byte(w.String()), nil }

// String is for logs and errors.
func (w Way) String() string {
	switch {
	case w.IsRelayed():
		return "a relay"
	case w.IsLine():
		return "a connection over TLS"
	}
	return w.name.String()
}
