package hostnet

import (
	"net/netip"
	"time"
)

// Flow is a TCP connection or UDP flow in the conntrack table.
type Flow struct {
	// From has sent the first packet.
	From, To netip.AddrPort
	// NATFrom replaces the address of From on the way to To. The zero value is no translation.
	NATFrom netip.Addr
	TCP     bool
	// Timeout is how long the entry stays without another packet.
	Timeout time.Duration
}
