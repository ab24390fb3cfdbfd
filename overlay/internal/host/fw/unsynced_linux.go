package fw

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

const (
	// clientPorts is the lowest port that a gateway of 0.3.0 takes for that of a client. It hands over no conntrack
	// entries of outbound connections from these ports to lower ones (docs/dev/protocol.md).
	clientPorts = 32768
	// assured is IPS_ASSURED of linux/netfilter/nf_conntrack_common.h: a TCP connection has had an answer other than a
	// reset, and a further segment.
	assured = 1 << 2
)

// unsyncedRules pick up the outbound connections that another gateway has not handed over: those of the last second
// before its failure, or all of a gateway of 0.3.0. The rules come first in the chains "arriving" and "leaving".
// A reset or an ICMP error in answer to such a segment is dropped, because it would tell a
// denied site which hosts exist.
func unsyncedRules(link string) (arriving, leaving [][]expr.Any) {
	in, out := matchLink(expr.MetaKeyIIFNAME, link), matchLink(expr.MetaKeyOIFNAME, link)
	pickedUp := func(client, server uint32) []expr.Any {
		return slices.Concat(matchStatus(confirmed, false), matchTCP(), matchTCPFlags(tcpSYN|tcpACK, tcpACK),
			comparePort(client, expr.CmpOpGte), comparePort(server, expr.CmpOpLt))
	}
	unanswered := slices.Concat(out, matchConnMark(hostnet.MarkReply), matchStatus(assured, false))
	arriving = [][]expr.Any{slices.Concat(in, pickedUp(destinationPort, sourcePort), setConnMark(hostnet.MarkReply), decide(expr.VerdictAccept))}
	return arriving, [][]expr.Any{
		slices.Concat(out, pickedUp(sourcePort, destinationPort), decide(expr.VerdictAccept)),
		slices.Concat(unanswered, matchTCP(), matchTCPFlags(tcpRST, 0), decide(expr.VerdictAccept)),
		slices.Concat(unanswered, decide(expr.VerdictDrop)),
	}
}

// comparePort compares the port at an offset of the transport header with clientPorts.
func comparePort(offset uint32, op expr.CmpOp) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: 2},
		&expr.Cmp{Op: op, Register: 1, Data: binary.BigEndian.AppendUint16(nil, clientPorts)},
	}
}
