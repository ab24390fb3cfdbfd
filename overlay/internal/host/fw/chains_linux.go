package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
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

// comments returns the comment of each rule of the chains, in the order in which the kernel lists the rules.
func comments(d Desired, chains []chainRules) []string {
	total := 0
	for _, ch := range chains {
		total += len(ch.rules)
	}
	var all []string
	digest := d.digest()
	for n := range total {
		all = append(all, comment(digest, n+1, total))
	}
	return all
}

// chains returns all chains of the main table for a desired state.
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
		egressChains(f.link, d, afterAll-1),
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
	if d.onlyTracks() {
		all = append(all, trackingChains(f.link, d)...)
	} else if d.Policy.Denies() || !d.missing.has(featureConntrack) {
		// A deny rule is never left out. On a kernel without conntrack, the table then fails to load.
		all = append(all, aclChains(f.link, d, *nftables.ChainPriorityMangle, true)...)
	}
	return withEarlyAccept(append(all, expiryChains(f.link, d.Expiries)...))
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

// restrictions returns the chains that limit forwarding to and from d.Prefixes, and the rules of a forward chain that jump there.
// The chains "inbound" and "outbound" begin with the rules in first.
func restrictions(link string, d Desired, foreign foreignNAT, first [][]expr.Any) (jumps [][]expr.Any, chains []chainRules) {
	var allowed [][]expr.Any // the rules that let further packets pass the chains "inbound" and "attached"
	if foreign.present {
		allowed = allowOriginalDestinations(d)
	}
	toInternet, jumps, chains := exitChains(d.Exit)
	allowed = append(allowed, toInternet...)
	jumps = append(jumps, hostTunnelRules(link, d)...)
	jumps = append(jumps, // with the counters of Firewall.Routed
		slices.Concat(matchInput(link), count(), jumpTo("inbound")),
		slices.Concat(matchOutput(link), count(), jumpTo("outbound")))
	in := restrictTo("inbound", nil, d.Prefixes, slices.Concat(allowPeerReplies(d), allowed))
	in.rules = slices.Concat(first, in.rules)
	out := outboundChain(d, foreign)
	out.rules = slices.Concat(first, out.rules)
	chains = append(chains, in, out, rejectSource(!d.missing.has(featureReject)))
	if len(d.Attached) == 0 {
		return jumps, chains
	}
	for _, a := range d.meshAttached() {
		jumps = append(jumps, slices.Concat(matchInput(a.Link), jumpTo("attached")))
		for _, s := range d.outbound.blocked {
			fromBlocked := slices.Concat(matchInput(s.Link), matchAddress(s.Prefix, source))
			jumps = append(jumps, slices.Concat(matchOutput(a.Link), fromBlocked, jumpTo(rejectChain)))
		}
	}
	jumps = append(jumps, meshOnlyRules(d)...)
	chains = append(chains, withdrawnChains(link, d)...)
	return jumps, append(chains, restrictTo("attached", d.joinedTunnels(link), slices.Concat(d.Prefixes, d.AttachedElsewhere), allowed))
}

// withdrawnChains returns the chains that drop the packets from a withdrawn LAN to the attached peers, which cannot
// answer them. A LAN is withdrawn if it is granted and not announced. A connection that a NAT rule of the host translates
// still passes, because that rule is the choice of the operator. The exception is a source in Desired.Unmapped.
func withdrawnChains(link string, d Desired) []chainRules {
	withdrawn := cidr.Difference(d.Granted, slices.Concat(d.Prefixes, d.AttachedElsewhere))
	attached := d.meshTunnels(link)[1:] // without the overlay interface
	if len(withdrawn) == 0 || len(attached) == 0 {
		return nil
	}
	tunnels := d.tunnels(link)
	c := chainRules{&nftables.Chain{Name: "withdrawn"}, slices.Concat(
		oneRule(matchLocal(true), accept()),
		onEach(tunnels, matchInput, accept()),
	)}
	for _, p := range d.Unmapped {
		c.rules = append(c.rules, slices.Concat(matchAddress(p, source), countAndDrop()))
	}
	if !d.missing.has(featureConntrack) {
		c.rules = append(c.rules,
			slices.Concat(matchStatus(ctSourceNAT, true), accept()),
			slices.Concat(matchStatus(ctDestinationNAT, true), accept()))
	}
	for _, p := range withdrawn {
		c.rules = append(c.rules, slices.Concat(matchAddress(p, source), countAndDrop()))
	}
	hook := baseChain("withdrawn-hook", nftables.ChainHookPostrouting, afterAll)
	return []chainRules{c, {hook, onEach(attached, matchOutput, goTo(c.chain.Name))}}
}

// restrictTo returns a chain that drops a packet unless the packet leaves through one of the links, goes to one of
// the prefixes, or gets a verdict from one of the further rules.
func restrictTo(name string, links []string, prefixes []netip.Prefix, further [][]expr.Any) chainRules {
	c := chainRules{chain: &nftables.Chain{Name: name}}
	for _, l := range links {
		c.rules = append(c.rules, slices.Concat(matchOutput(l), withVerdict(expr.VerdictReturn)))
	}
	for _, p := range prefixes {
		c.rules = append(c.rules, slices.Concat(matchAddress(p, destination), withVerdict(expr.VerdictReturn)))
	}
	c.rules = append(c.rules, further...)
	c.rules = append(c.rules, countAndDrop())
	return c
}
