package fw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// The base chains that every forwarded packet, and every packet for this host, passes.
const (
	forwardChain = "forward"
	inputChain   = "input"
)

// chainRules is a chain with its rules.
type chainRules struct {
	chain *nftables.Chain
	rules [][]expr.Any
}

// chains returns all chains of the main table for a desired state. Each function that it calls builds the chains of one
// feature, and returns nothing if d does not use that feature.
func (f *Firewall) chains(d Desired, foreign foreignNAT) []chainRules {
	all := slices.Concat(
		f.forwardChains(d, foreign),
		mapChains(f.link, d, foreign),
		snatChains(f.link, d),
		peerSourceChains(f.link, d),
		reflectionChains(f.link, d),
		exitCounterChains(f.link, d),
		exitClientChains(f.link, d.ExitClient),
		icmpErrorChains(f.link, d.ErrorSource),
		redirectChains(dnsPort, d.dns),
		egressChains(f.link, d, afterAll-1), // just before the copy in the owned table
		offloadChains(f.link, d, *nftables.ChainPriorityMangle),
	)
	if d.CountTransit {
		all = append(all, newTransitChains(f.link, d.Policy.Denies()).all()...)
	}
	if d.CountUntracked && d.needsConntrack() && !d.missing.has(featureConntrack) {
		all = append(all, untrackedCounter(f.link).chainRules)
	}
	if d.CountSources {
		all = append(all, sourceCounters(f.link, d).chainRules)
	}
	if d.Ports != (Ports{}) {
		all = append(all, joinPorts(d.Ports, d.Unjoined...)...)
	}
	// An ACL that denies nothing still keeps conntrack on, so that a later deny rule knows who has opened each connection.
	// Without attached interfaces, trackingChains do that at less cost than aclChains.
	if d.onlyTracks() {
		all = append(all, trackingChains(f.link, d)...)
	} else if d.Policy.Denies() || !d.missing.has(featureConntrack) {
		// A deny rule is never left out. On a kernel without conntrack, the table then fails to load.
		all = append(all, aclChains(f.link, d, *nftables.ChainPriorityMangle, true)...)
	}
	return withFirstRules(f.link, append(all, expiryChains(f.link, d.Expiries, *nftables.ChainPriorityRaw)...))
}

// baseChain returns a base chain of type filter with the policy accept.
func baseChain(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) *nftables.Chain {
	return &nftables.Chain{Name: name, Type: nftables.ChainTypeFilter, Policy: new(nftables.ChainPolicyAccept), Hooknum: hook, Priority: &priority}
}

// forwardChains returns the base chain "forward" and the chains that clamp the MSS. With d.Restrict, it also returns the
// chains that restrict forwarding, the counter of the input hook, and the SNAT chain "source" if that chain has rules.
func (f *Firewall) forwardChains(d Desired, foreign foreignNAT) []chainRules {
	clamp := clampChain(f.link, d)
	segments := chainRules{
		chain: &nftables.Chain{Name: "tcp-segments"},
		rules: [][]expr.Any{slices.Concat(matchSYN(), jumpTo(clamp.chain.Name))},
	}
	if d.onlyTracks() {
		segments.rules = append(segments.rules, jumpToMidstream())
	}
	toSegments := slices.Concat(matchTCP(), jumpTo(segments.chain.Name))
	forward := chainRules{chain: baseChain(forwardChain, nftables.ChainHookForward, *nftables.ChainPriorityMangle)}
	var overlayOnly [][]expr.Any // the first rules of the chains "inbound" and "outbound"
	if d.Restrict && len(d.Attached) == 0 {
		// Only the packets of the overlay need the clamp, so the packets of other interfaces can skip this rule.
		overlayOnly = append(overlayOnly, toSegments)
	} else {
		forward.rules = append(forward.rules, toSegments)
	}
	if !d.Restrict {
		return []chainRules{forward, segments, clamp}
	}
	jumps, restricted := restrictions(f.link, d, foreign, overlayOnly)
	forward.rules = append(forward.rules, jumps...)
	all := []chainRules{forward, segments, clamp, localCounter(f.link)}
	if c := f.sourceChain(d, foreign); len(c.rules) > 0 {
		all = append(all, c)
	}
	return append(all, restricted...)
}
