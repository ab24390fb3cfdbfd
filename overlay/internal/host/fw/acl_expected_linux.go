package fw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// A conntrack helper, such as that of FTP or TFTP, expects further flows for a connection, which is their "parent".
// No rule can read the parent of such a flow, so hostnet.Conntrack.FollowParents stores the denial of the parent in the
// entry of the flow. The gateway drops the packets of that entry in both directions, whichever host has opened the flow,
// because the gateway at the other end may still admit the flow as expected.

// parentDeniedChain drops the packets of an expected flow whose parent is denied, and returns for other packets.
const parentDeniedChain = "parent-denied"

// parentDeniedRules returns parentDeniedChain. The mark repeats the label, for kernels and entries without labels.
func parentDeniedRules(d Desired) chainRules {
	drop := withVerdict(expr.VerdictDrop)
	rules := oneRule(matchConnMark(hostnet.MarkParentDenied), drop)
	if !d.missing.has(featureLabels) {
		rules = append(rules, slices.Concat(matchLabels(hostnet.LabelParentDenied, hostnet.LabelParentDenied), drop))
	}
	return chainRules{&nftables.Chain{Name: parentDeniedChain}, rules}
}

// acceptUnlessParentDenied returns the rules that accept the packets of one direction, and drop the packets of both
// directions if the parent of their flow is denied. An accepted packet meets only the first rule.
func (d Desired) acceptUnlessParentDenied(direction []expr.Any) [][]expr.Any {
	match := slices.Concat(direction, matchOtherConnMark(hostnet.MarkParentDenied))
	if !d.missing.has(featureLabels) {
		match = append(match, matchLabels(hostnet.LabelParentDenied, 0)...)
	}
	return [][]expr.Any{slices.Concat(match, accept()), jumpTo(parentDeniedChain)}
}
