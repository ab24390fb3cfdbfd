package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// Both ends of an exit count their internet traffic at two points, so that the difference shows whether foreign rules drop
// that traffic. Chain exitOffered counts the packets that our rules have accepted, and chain exitPassed counts the packets
// that have passed every rule of the host. An exit counts the packets for the internet, and its client counts the replies.
const (
	exitOffered = "exit-offered"
	exitPassed  = "exit-passed"
)

// notInternet returns the addresses that exitCounters leaves out.
func (d Desired) notInternet() []netip.Prefix {
	if d.ExitClient.Enabled {
		return d.ExitClient.Local
	}
	return d.Prefixes // a LAN may be on the uplink
}

// exitCounters returns chain exitOffered or exitPassed, with a counter for each IP version. These counters leave out the
// packets whose address in field is in except. field does not change the positions of the counters, so a caller that only
// reads them may pass either field.
func exitCounters(name string, except []netip.Prefix, field addressField) countingChain[ipVersion] {
	c := newCountingChain[ipVersion](&nftables.Chain{Name: name})
	for _, p := range except {
		c.addUnnamed(matchAddress(p, field), countAndReturn())
	}
	for _, v := range ipVersions {
		c.add(v, matchFamily(v.family), count())
	}
	return c
}

// exitCounterChains returns the chains exitOffered and exitPassed with their base chains. At an exit node they count the
// packets from a tunnel to an uplink, and at a client the packets that come from the internet out of the overlay.
func exitCounterChains(link string, d Desired) (chains []chainRules) {
	var matches [][]expr.Any
	for _, in := range d.meshTunnels(link) {
		for _, out := range d.Exit.Uplinks {
			matches = append(matches, slices.Concat(matchInput(in), matchOutput(out)))
		}
	}
	field := destination
	firstHook := nftables.ChainHookForward
	if d.ExitClient.Enabled {
		matches = [][]expr.Any{matchInput(link)}
		field = source
		firstHook = nftables.ChainHookPrerouting // before the reverse path filters
	}
	if len(matches) == 0 {
		return nil
	}
	add := func(name, first string, hook *nftables.ChainHook, priority nftables.ChainPriority) {
		base := chainRules{chain: baseChain(name+"-hook", hook, priority)}
		for _, match := range matches {
			base.rules = append(base.rules, slices.Concat(match, jumpTo(first)))
		}
		chains = append(chains, base, exitCounters(name, d.notInternet(), field).chainRules)
	}
	expected := chainRules{chain: &nftables.Chain{Name: "exit-expected"}}
	for _, p := range d.ExitClient.Attached {
		expected.rules = append(expected.rules, slices.Concat(matchAddress(p, destination), withVerdict(expr.VerdictReturn)))
	}
	expected.rules = append(expected.rules, jumpTo(exitOffered))
	add(exitOffered, expected.chain.Name, firstHook, *nftables.ChainPriorityMangle+1)
	add(exitPassed, exitPassed, nftables.ChainHookPostrouting, afterAll)
	return append(chains, expected)
}

// ExitTransit returns Offered and Passed of the IPv4 and IPv6 packets that exitCounters counts. They are zero without
// Desired.Exit and Desired.ExitClient, and if the table cannot be read.
func (f *Firewall) ExitTransit() (out [2]Direction) {
	f.lock()
	defer f.unlock()
	offered, offeredErr := exitCounters(exitOffered, f.notInternet, destination).read(f)
	passed, passedErr := exitCounters(exitPassed, f.notInternet, destination).read(f)
	if offeredErr != nil || passedErr != nil {
		return out
	}
	for i, v := range ipVersions {
		out[i] = Direction{Offered: int64(offered[v]), Passed: int64(passed[v])}
	}
	return out
}
