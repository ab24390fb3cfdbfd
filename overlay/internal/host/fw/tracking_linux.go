package fw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// midstreamChain marks the conntrack entries whose initiator is unknown.
const midstreamChain = "midstream"

// onlyTracks reports whether the table only tracks connections with trackingChains, in place of aclChains.
func (d Desired) onlyTracks() bool {
	return !d.Policy.Denies() && len(d.Attached) == 0 && !d.missing.has(featureConntrack)
}

// trackingChains keep conntrack on while the ACL denies nothing, so that a later deny rule knows who has opened each
// connection. Unlike aclChains, they add no base chain to the path of a forwarded packet: forwardChains already have the
// jump to midstreamChain. The input hook needs no chain, because the ACL treats an entry that begins there as an inbound
// connection, with or without a mark.
func trackingChains(link string, d Desired) []chainRules {
	return []chainRules{
		{baseChain("output", nftables.ChainHookOutput, *nftables.ChainPriorityMangle), [][]expr.Any{jumpToMidstream()}},
		{&nftables.Chain{Name: midstreamChain}, slices.Concat(
			oneRule(matchInput(link), d.markMidstream()),
			oneRule(matchOutput(link), d.markMidstream()),
		)},
	}
}

// jumpToMidstream returns the rule that selects the first packet of a conntrack entry.
func jumpToMidstream() []expr.Any {
	return slices.Concat(matchStatus(ctConfirmed, false), jumpTo(midstreamChain))
}

// matchMidstreamStart matches the packet for which conntrack makes the entry of a TCP connection whose SYN it has not seen,
// as after a reboot.
func matchMidstreamStart() []expr.Any {
	return slices.Concat(matchStatus(ctConfirmed, false), matchTCP(), matchTCPFlags(tcpSYN, 0))
}

// markMidstream returns the rule that marks the conntrack entry of a packet that matchMidstreamStart matches. The mark,
// and a label if the kernel has labels, say that the initiator of the connection is unknown.
func (d Desired) markMidstream() []expr.Any {
	rule := slices.Concat(matchMidstreamStart(), setConnMark(hostnet.MarkMidstream))
	if d.missing.has(featureLabels) {
		return rule
	}
	return append(rule, setLabels(hostnet.LabelMidstream)...)
}

// ifMidstream returns the rules that give a verdict to the packets of an entry that markMidstream has marked.
func (d Desired) ifMidstream(verdict []expr.Any) [][]expr.Any {
	rules := oneRule(matchConnMark(hostnet.MarkMidstream), verdict)
	if d.missing.has(featureLabels) {
		return rules
	}
	return append(rules, slices.Concat(matchLabels(hostnet.LabelMidstream, hostnet.LabelMidstream), verdict))
}
