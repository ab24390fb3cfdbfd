package hostnet

import (
	"cmp"
	"net/netip"
	"time"
)

// Conntrack is the kernel's connection tracking table, zone 0. Only Linux has such a table.
type Conntrack struct {
	// Replaces reports whether Add should replace an existing entry of the opposite direction with f. replied says
	// whether the existing entry has seen packets in both directions. Replaces may be nil.
	Replaces func(f Flow, replied bool) bool
}

// Flow is a TCP connection or UDP flow in the conntrack table.
type Flow struct {
	// From has sent the first packet.
	From, To netip.AddrPort
	// NATFrom and NATTo replace the addresses of From and To. The zero value is no translation.
	NATFrom, NATTo netip.Addr
	// NATPorts replace the ports of From and To, unless both are 0. Add ignores them.
	NATPorts [2]uint16
	TCP      bool
	// Midstream says that the entry began in the middle of its connection, so that From may be the server. Add ignores it.
	Midstream bool
	// Unreplied says that no reply has passed this host, as with an entry that Add has made. Add ignores it.
	Unreplied bool
	// Timeout is how long the entry stays without another packet.
	Timeout time.Duration
	// Parent is the connection for which a conntrack helper has expected this flow, or the zero value.
	Parent Parent
}

// Parent identifies a connection by its original tuple.
type Parent struct {
	From, To netip.AddrPort
	TCP      bool
}

// Connection returns the flow as Revise describes it.
func (f Flow) Connection() Connection {
	const tcp, udp = 6, 17 // IANA protocol numbers
	c := Connection{
		From: f.From.Addr(), To: f.To.Addr(), NATFrom: cmp.Or(f.NATFrom, f.From.Addr()), NATTo: cmp.Or(f.NATTo, f.To.Addr()),
		FromPort: f.From.Port(), ToPort: f.To.Port(), Protocol: udp,
	}
	if f.TCP {
		c.Protocol = tcp
	}
	return c
}
