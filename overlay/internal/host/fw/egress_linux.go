package fw

import (
	"math"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// leakKind names a counter of leakChain.
type leakKind int

const (
	leakFromTunnel leakKind = iota
	leakForwarded
	leakLocal
)

// egressChains returns the chains of d.Egress, which keep the packets of the mesh from leaving unencrypted through an
// uplink. Such a "leak" happens when a route is missing, so that a packet follows the default route instead.
//
// The base chain comes after the routing decision and after all NAT, so the result does not depend on how a packet has got
// to an uplink. Postrouting knows the incoming interface since Linux 5.5.
//
// A packet takes this way through the chains:
//   - "egress-hook" accepts the packets for the tunnels and for the inner interfaces (Egress.Inner), such as LANs.
//     It sends all others to "egress".
//   - "egress" accepts this host's encrypted packets and Egress.Unencrypted, and drops ICMP redirects.
//     It sends the packets for Egress.Mesh to "egress-named".
//   - "egress-own" sends the packets from a tunnel to this site's own prefixes (Egress.Own) to "egress-named" too.
//     It skips the uplinks behind which hosts of the site may be (Egress.IntoSite).
//   - "egress-dnat" drops the requests from a tunnel that DNAT has sent to a private address, unless that address is
//     in Egress.Routed.
//   - "egress-named" accepts three exceptions: the destinations of Egress.OnUplink, this host's packets for Egress.Shared,
//     and replies from an address of an uplink (Egress.Addresses). leakChain drops the rest.
func egressChains(link string, d Desired, priority nftables.ChainPriority) []chainRules {
	e := d.Egress
	if !e.applies() {
		return nil
	}
	var all []chainRules
	chain := func(name string, rules ...[][]expr.Any) {
		all = append(all, chainRules{&nftables.Chain{Name: name}, slices.Concat(rules...)})
	}
	// toEach returns the rules that send the packets for the prefixes to the chain target.
	toEach := func(prefixes []netip.Prefix, target string) (rules [][]expr.Any) {
		for _, p := range prefixes {
			rules = append(rules, slices.Concat(matchAddress(p, destination), goTo(target)))
		}
		return rules
	}

	var encrypted [][]expr.Any
	for _, port := range e.Ports {
		encrypted = append(encrypted, slices.Concat(matchUDPPort(sourcePort, port), matchLocal(true), accept()))
	}
	// The kernel sends a redirect before these rules drop the packet. A host beside the gateway would then send its packets
	// for the mesh, or for the exit, straight to the uplink's router.
	const redirect4, redirect6 = 5, 137 // RFC 792, RFC 4861
	drop := withVerdict(expr.VerdictDrop)
	redirects := slices.Concat(
		oneRule(matchFamily(unix.NFPROTO_IPV4), matchICMPType(unix.IPPROTO_ICMP, redirect4), drop),
		oneRule(matchFamily(unix.NFPROTO_IPV6), matchICMPType(unix.IPPROTO_ICMPV6, redirect6), drop),
	)
	var listed [][]expr.Any
	for _, p := range e.Unencrypted {
		listed = append(listed, slices.Concat(matchAddress(p, destination), accept()))
	}
	fromTunnel := onEach(d.meshTunnels(link), matchInput, jumpTo("egress-own"))
	// Only DNAT gives a request out of a tunnel a private destination outside of Own: the forward chain drops the others.
	var translated, routed [][]expr.Any
	if !d.missing.has(featureConntrack) {
		translated = onEach(e.Uplinks, matchOutput, matchStatus(ctDestinationNAT, true), matchRequest(), goTo("egress-dnat"))
	}
	for _, s := range e.Routed {
		routed = append(routed, slices.Concat(matchOutput(s.Link), matchAddress(s.Prefix, destination), withVerdict(expr.VerdictReturn)))
	}
	chain("egress-own", onEach(e.IntoSite, matchOutput, withVerdict(expr.VerdictReturn)), toEach(e.Own, "egress-named"), translated)
	chain("egress-dnat", routed, toEach(site.Private, leakChain))

	// The private prefixes of the mesh have a chain of their own, which a packet enters only if its destination is in one
	// of the private ranges that contain them. A packet for the internet thus skips these rules, however many there are.
	private := slices.DeleteFunc(slices.Clone(e.Mesh), func(p netip.Prefix) bool { return !cidr.CoveredBy(p, site.Private) })
	public := slices.DeleteFunc(slices.Clone(e.Mesh), func(p netip.Prefix) bool { return cidr.CoveredBy(p, site.Private) })
	ranges := slices.DeleteFunc(slices.Clone(site.Private), func(p netip.Prefix) bool { return !slices.ContainsFunc(private, p.Overlaps) })
	chain("egress", encrypted, redirects, listed, fromTunnel, toEach(public, "egress-named"), toEach(ranges, "egress-private"))
	chain("egress-private", toEach(private, "egress-named"))

	var exceptions [][]expr.Any
	for _, s := range e.OnUplink {
		exceptions = append(exceptions, slices.Concat(matchOutput(s.Link), matchAddress(s.Prefix, destination), accept()))
	}
	for _, s := range e.Shared {
		exceptions = append(exceptions, slices.Concat(matchOutput(s.Link), matchAddress(s.Prefix, destination), matchLocal(true), accept()))
	}
	if !d.missing.has(featureConntrack) {
		for _, p := range e.Addresses {
			exceptions = append(exceptions, slices.Concat(matchAddress(p, source), matchReply(), accept()))
		}
	}
	chain("egress-named", exceptions, oneRule(goTo(leakChain)))

	hook := chainRules{baseChain("egress-hook", nftables.ChainHookPostrouting, priority), slices.Concat(
		onEach(e.Uplinks, matchOutput, goTo("egress")), // first, because a pattern in Inner may match the name of an uplink
		onEach(slices.Concat(d.tunnels(link), e.Inner), matchOutputPattern, accept()),
		acceptBridged(e.Bridges),
		oneRule(goTo("egress")),
	)}
	all = append(all, leakCounters(link).chainRules, hook)
	if d.hasFlowtable { // see offload_linux.go
		// A reply gets the address of the uplink only after this hook, so its exception would not match.
		all = append(all, chainRules{baseChain("egress-before-flowtable", nftables.ChainHookForward, *nftables.ChainPriorityMangle),
			slices.Concat(
				oneRule(matchStatus(ctDestinationNAT, true), matchReply(), accept()),
				onEach(e.Uplinks, matchOutput, goTo("egress")),
			)})
	}
	return all
}

// acceptBridged returns the rules that accept the packets which the bridges do not route. In the postrouting hook, such a
// packet has no incoming interface, and unlike a packet of this host it has no socket.
func acceptBridged(bridges []string) [][]expr.Any {
	if len(bridges) == 0 {
		return nil
	}
	hasSocket := compareMeta(expr.MetaKeySKUID, expr.CmpOpNeq, hostOrder(math.MaxInt32))
	return slices.Concat(oneRule(hasSocket, goTo("egress")), onEach(bridges, matchOutput, matchLocal(true), accept()))
}

// leakCounters returns leakChain, which drops every packet and counts it by its origin.
func leakCounters(link string) countingChain[leakKind] {
	c := newCountingChain[leakKind](&nftables.Chain{Name: leakChain})
	c.add(leakFromTunnel, matchInput(link), countAndDrop())
	c.add(leakForwarded, matchLocal(false), countAndDrop())
	c.add(leakLocal, countAndDrop())
	return c
}

// Leaks returns how many packets Egress has dropped since the table was installed.
func (f *Firewall) Leaks() (Leaks, error) {
	f.lock()
	defer f.unlock()
	if f.desired == nil || !f.desired.Egress.applies() {
		return Leaks{Generation: f.installed}, nil
	}
	packets, err := leakCounters(f.link).read(f)
	return Leaks{
		FromMesh:   packets[leakFromTunnel],
		Forwarded:  packets[leakForwarded],
		Local:      packets[leakLocal],
		Generation: f.installed,
	}, err
}
