package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// restrictions returns the chains of Desired.Restrict, and the rules of a forward chain that jump there.
// A gateway forwards only for the prefixes that it announces:
//   - Chain "inbound" lets the packets out of the overlay reach only d.Prefixes.
//   - Chain "outbound" lets only allowed sources enter the overlay.
//   - Chain "attached" lets attached peers reach d.Prefixes, the tunnels, and the peers at the site's other gateways.
//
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
		// The subnets that are kept out of the overlay must not reach the attached peers either.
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
// answer them. A LAN is withdrawn if it is granted and not announced.
//
// A connection that a NAT rule of the host translates still passes, because that rule is the choice of the operator.
// But a source in Desired.Unmapped comes from our own former mapping of a withdrawn LAN, and is always dropped.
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
