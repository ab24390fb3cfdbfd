package hostnet

import (
	"net/netip"
	"time"
)

// Flow is a TCP connection or UDP flow in the conntrack table.
type Flow struct {
	// From has sent the first packet.
	From, To netip.AddrPort
	// NATFrom and NATTo replace the addresses of From and To. The zero value is no translation.
	NATFrom, NATTo netip.Addr
	TCP            bool
	// Recheck says that the entry has MarkRecheck.
	Recheck bool
	// Midstream is Connection.Midstream. Add ignores it.
	Midstream bool
	// Unreplied says that no reply has passed this host, as with an entry that Add has made. Add ignores it.
	Unreplied bool
	// Timeout is how long the entry stays without another packet.
	Timeout time.Duration
}
