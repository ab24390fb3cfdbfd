package hostnet

import "net/netip"

// Mark is a value in the top byte of a conntrack mark. Other programs may overwrite it.
type Mark uint32

// The marks, and the bits that they use.
const (
	MarkMask uint32 = 0xff << 24
	// MarkMidstream repeats LabelMidstream, for kernels without labels.
	MarkMidstream Mark = RouteProtocol << 24
	// MarkInbound says that a host of the internet has opened the connection past the exit node.
	MarkInbound Mark = (RouteProtocol + 4) << 24
	// MarkParentDenied repeats LabelParentDenied, for kernels and entries without labels.
	MarkParentDenied Mark = (RouteProtocol + 5) << 24
)

// Labels are the conntrack labels 64 to 127 of an entry in zone 0. A rule can set a label, but no rule can clear it.
type Labels uint64

// The labels with a fixed meaning. The ACL caches its verdicts in the other labels.
const (
	// LabelMidstream says that the entry began with a TCP segment without SYN, so that its source may be the server.
	LabelMidstream Labels = 1 << 63
	// LabelPickedUp says that the entry began with a reply of a TCP connection that ran through another gateway,
	// and whose conntrack entry that gateway had not handed over.
	LabelPickedUp Labels = 1 << 62
	// LabelWritable shows whether an entry has room for labels. An entry that is older than the first rule that sets a
	// label has no room (nf_ct_labels_ext_add in include/net/netfilter/nf_conntrack_labels.h).
	LabelWritable Labels = 1 << 61
	// LabelParentDenied says that a conntrack helper has derived the flow from a connection that the ACL denies.
	// An example is the data connection of a denied FTP session. On a host with a flowtable, each denied flow has the label.
	LabelParentDenied Labels = 1 << 60
)

// Connection is a conntrack entry, with its addresses before and after NAT.
type Connection struct {
	From, To, NATFrom, NATTo netip.Addr
	FromPort, ToPort         uint16
	Protocol                 uint8
	Unreplied                bool // only the initiator has sent packets
}

// Verdict is what the ACL of a gateway says about a connection.
type Verdict int

// The verdicts.
const (
	Unfiltered Verdict = iota // the connection crosses no tunnel of this gateway
	Allowed
	Denied
)

// Revision is a change of a conntrack entry.
type Revision int

// The revisions.
const (
	Keep   Revision = iota // leave the entry as it is
	Delete                 // the next packet makes a new entry
	Loosen                 // stop checking TCP sequence numbers
)
