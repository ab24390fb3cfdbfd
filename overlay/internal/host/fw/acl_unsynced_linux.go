package fw

import (
	"slices"

	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

const (
	// clientPorts is the lowest port that a gateway of 0.3.0 treats as a client port. Such a gateway hands over no
	// conntrack entries of outbound connections from client ports to lower ports (docs/dev/protocol.md).
	clientPorts = 32768
	// ctAssured is IPS_ASSURED of linux/netfilter/nf_conntrack_common.h: a TCP connection has had an answer other than a
	// reset, and a further segment.
	ctAssured = 1 << 2
)

// unsyncedRules pick up the outbound connections that another gateway has not handed over: the connections of the
// last second before its failure, or all connections of a gateway of 0.3.0. The rules come first in the chains
// "arriving" and "leaving". A reset or an ICMP error in reply to such a segment is dropped, because the reply would
// tell a denied site which hosts exist.
func unsyncedRules(link string) (arriving, leaving [][]expr.Any) {
	in := matchInput(link)
	out := matchOutput(link)
	pickedUp := func(client, server uint32) []expr.Any {
		return slices.Concat(matchStatus(ctConfirmed, false), matchTCP(), matchTCPFlags(tcpSYN|tcpACK, tcpACK),
			comparePort(client, expr.CmpOpGte, clientPorts), comparePort(server, expr.CmpOpLt, clientPorts))
	}
	unanswered := slices.Concat(out, matchConnMark(hostnet.MarkReply), matchStatus(ctAssured, false))
	arriving = [][]expr.Any{
		slices.Concat(in, pickedUp(destinationPort, sourcePort), setConnMark(hostnet.MarkReply), withVerdict(expr.VerdictAccept)),
	}
	return arriving, [][]expr.Any{
		slices.Concat(out, pickedUp(sourcePort, destinationPort), withVerdict(expr.VerdictAccept)),
		slices.Concat(unanswered, matchTCP(), matchTCPFlags(tcpRST, 0), withVerdict(expr.VerdictAccept)),
		slices.Concat(unanswered, withVerdict(expr.VerdictDrop)),
	}
}
