package hostnet

import "net/netip"

// The ACL keeps a value in the top byte of the conntrack mark, of TCP connections only.
const (
	MarkMask uint32 = 0xff << 24
	// MarkRecheck says that every segment out of the overlay must meet the rules.
	MarkRecheck uint32 = RouteProtocol << 24
	// MarkAssumed says that the first segment passed as a reply because of its ports.
	MarkAssumed uint32 = (RouteProtocol + 1) << 24
)

// Connection is a conntrack entry, with its addresses before and after NAT.
type Connection struct {
	From, To, NATFrom, NATTo netip.Addr
	FromPort, ToPort         uint16
	Protocol                 uint8
	// Midstream says that conntrack has not seen the SYN of a TCP connection, so From may be its server.
	Midstream bool
}

// Revision is a change of a conntrack entry.
type Revision int

// The revisions. Recheck and Loosen are for TCP.
const (
	Keep    Revision = iota
	Delete           // the next packet makes a new entry
	Recheck          // set MarkRecheck
	Loosen           // stop checking sequence numbers
)
