package fw

import (
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// ctConfirmed is IPS_CONFIRMED of linux/netfilter/nf_conntrack_common.h: the first packet of the connection has passed
// this host. Unlike "established" it holds for flows without replies.
// So matchStatus(ctConfirmed, false) matches the first packet of a conntrack entry.
const ctConfirmed = 1 << 3

// The directions are IP_CT_DIR_ORIGINAL and IP_CT_DIR_REPLY of nf_conntrack_tuple_common.h. The status bits are
// IPS_EXPECTED, IPS_SEEN_REPLY, IPS_SRC_NAT and IPS_DST_NAT of nf_conntrack_common.h.
const (
	ctOriginal       = 0
	ctReply          = 1
	ctExpected       = 1 << 0
	ctSeenReply      = 1 << 1
	ctSourceNAT      = 1 << 4
	ctDestinationNAT = 1 << 5
)

// matchReply matches the packets that answer a connection, also with an ICMP error.
func matchReply() []expr.Any { return matchDirection(ctReply) }

// matchRequest matches the packets from the initiator of a connection.
func matchRequest() []expr.Any { return matchDirection(ctOriginal) }

func matchDirection(direction byte) []expr.Any {
	return []expr.Any{&expr.Ct{Register: 1, Key: expr.CtKeyDIRECTION}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{direction}}}
}

// matchRelated is "ct state related".
func matchRelated() []expr.Any { return matchState(expr.CtStateBitRELATED) }

// matchState is "ct state" with one state.
func matchState(bit uint32) []expr.Any {
	return []expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeySTATE},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: hostOrder(bit)},
	}
}

// matchStatus matches the connections in whose status all given bits are set, or with !set, all of them are clear.
func matchStatus(bit uint32, set bool) []expr.Any {
	mask := hostOrder(bit)
	want := make([]byte, 4)
	if set {
		want = mask
	}
	return []expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeySTATUS},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: mask, Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: want},
	}
}

// loadConnMark puts (mark & mask) ^ xor into register 1.
func loadConnMark(mask, xor uint32) []expr.Any {
	return []expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeyMARK},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: hostOrder(mask), Xor: hostOrder(xor)},
	}
}

// matchConnMark matches the connections that have a mark. Like matchOtherConnMark and setConnMark, it leaves the bits
// outside of hostnet.MarkMask to other programs.
func matchConnMark(mark hostnet.Mark) []expr.Any {
	return append(loadConnMark(hostnet.MarkMask, 0), &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: hostOrder(uint32(mark))})
}

func matchOtherConnMark(mark hostnet.Mark) []expr.Any {
	return append(loadConnMark(hostnet.MarkMask, 0), &expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: hostOrder(uint32(mark))})
}

func setConnMark(mark hostnet.Mark) []expr.Any {
	return append(loadConnMark(^hostnet.MarkMask, uint32(mark)), &expr.Ct{Register: 1, SourceRegister: true, Key: expr.CtKeyMARK})
}

// matchLabels matches the entries whose labels within mask are want.
func matchLabels(mask, want hostnet.Labels) []expr.Any {
	bits := mask.Bytes()
	return []expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeyLABELS},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: uint32(len(bits)), Mask: bits, Xor: make([]byte, len(bits))},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: want.Bytes()},
	}
}

// setLabels adds labels to a conntrack entry of zone 0. For an entry of another zone, the rule stops matching here.
func setLabels(labels hostnet.Labels) []expr.Any {
	return []expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeyZONE},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{0, 0}},
		&expr.Immediate{Register: 1, Data: labels.Bytes()},
		&expr.Ct{Register: 1, SourceRegister: true, Key: expr.CtKeyLABELS},
	}
}
