package hostnet

import "net/netip"

// Mark is the value that the ACL keeps in the top byte of a conntrack mark. An entry without a Mark began with the
// first packet of its connection, and the rules allow that connection.
type Mark uint32

// The marks, and the bits that they use.
const (
	MarkMask uint32 = 0xff << 24
	// MarkRecheck says that the initiator of a TCP connection is unknown, so every segment must meet the rules.
	MarkRecheck Mark = RouteProtocol << 24
	// MarkAssumed says that the initiator of a TCP connection is unknown, and that the rules allow it from the mesh.
	MarkAssumed Mark = (RouteProtocol + 3) << 24
	// MarkReply says that the entry began with a reply to a TCP connection that another gateway had let out and not handed over.
	MarkReply Mark = (RouteProtocol + 1) << 24
	// MarkDenied stops the packets of both directions.
	MarkDenied Mark = (RouteProtocol + 2) << 24
	// MarkInbound says that a host of the internet has opened the connection past the exit node. The ACL ignores it.
	MarkInbound Mark = (RouteProtocol + 4) << 24
)

// Midstream reports whether the entry began in the middle of its connection, so that its source may be the server.
func (m Mark) Midstream() bool { return m == MarkRecheck || m == MarkAssumed || m == MarkReply }

// Connection is a conntrack entry, with its addresses before and after NAT.
type Connection struct {
	From, To, NATFrom, NATTo netip.Addr
	FromPort, ToPort         uint16
	Protocol                 uint8
	Mark                     Mark
	DNAT                     bool // the destination address or port is translated
	Unreplied                bool // only the initiator has sent packets
}

// Revision is a change of a conntrack entry.
type Revision int

// The revisions. Recheck and Loosen are for TCP.
const (
	Keep    Revision = iota
	Delete           // the next packet makes a new entry
	Recheck          // set MarkRecheck
	Deny             // set MarkDenied
	Admit            // remove MarkDenied
	Loosen           // stop checking sequence numbers
)
