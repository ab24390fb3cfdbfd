package fw

import (
	"slices"

	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

const (
	// clientPorts is the lowest port that is taken for a client's port: the start of Linux's ip_local_port_range.
	clientPorts = 32768
	// ctAssured is IPS_ASSURED of linux/netfilter/nf_conntrack_common.h: a TCP connection has had an answer other than a
	// reset, and a further segment.
	ctAssured = 1 << 2
)

// pickUp has the rules that keep outbound TCP connections alive after a failover.
//
// The gateways of a site hand their conntrack entries over to each other. Some entries are missing: those of the last
// second before a failure. Without an entry, the ACL would take an outbound connection for
// an inbound connection. These rules "pick up" such a connection: they recognise it by its ports, and allow it.
type pickUp struct {
	arriving, leaving [][]expr.Any // for TCP segments out of the overlay, and into the overlay
	// unanswered drops a reset or an ICMP error in reply to a segment that was picked up, because that reply would tell a
	// denied site which hosts exist.
	unanswered [][]expr.Any
}

// pickUpRules returns rules that pick up connections while entries may be missing (policy.Filter.Unsynced), and that keep
// allowing those connections afterwards. The rules need conntrack labels.
func (d Desired) pickUpRules() (rules pickUp) {
	if d.missing.has(featureLabels) {
		return rules
	}
	pickedUp := matchLabels(hostnet.LabelPickedUp, hostnet.LabelPickedUp)
	if d.Policy.Unsynced {
		// firstSegment matches an ACK without a conntrack entry, between a client port and a lower port of the server.
		firstSegment := func(v view) []expr.Any {
			client := sourcePort + destinationPort - v.port // the offset of the other port
			return slices.Concat(matchStatus(ctConfirmed, false), matchTCPFlags(tcpSYN|tcpACK, tcpACK),
				comparePort(client, expr.CmpOpGte, clientPorts), comparePort(v.port, expr.CmpOpLt, clientPorts))
		}
		unanswered := slices.Concat(pickedUp, matchStatus(ctAssured, false))
		rules.arriving = oneRule(firstSegment(replies), setLabels(hostnet.LabelPickedUp|hostnet.LabelMidstream))
		rules.leaving = oneRule(firstSegment(requests), accept())
		rules.unanswered = [][]expr.Any{
			slices.Concat(unanswered, matchTCP(), matchTCPFlags(tcpRST, 0), accept()),
			slices.Concat(unanswered, withVerdict(expr.VerdictDrop)),
		}
	}
	rules.arriving = append(rules.arriving, slices.Concat(pickedUp, accept()))
	rules.leaving = append(rules.leaving, slices.Concat(pickedUp, accept()))
	return rules
}
