package fw

import (
	"math"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// The transit chains count the packets of the overlay before and after the rules of the host at each hook. The differences
// show where the host drops packets (docs/dev/forwarding-test.md).
//
// The gateway also sends "test packets" through its own host, which the rules recognise by the UDP payloads TestInbound and
// TestOutbound. Test packets have counters of their own, and the last chain drops them, so they never leave the host.
//
// Most counting rules end with accept or return, so that the packet skips the later counters of the chain. Only after a
// return does the base chain go on, and may count the packet for the other direction too.

// The priorities of the chains that count. Only conntrack's confirmation comes later (NF_IP_PRI_CONNTRACK_CONFIRM).
const (
	beforeAll nftables.ChainPriority = math.MinInt32 + 1
	afterAll  nftables.ChainPriority = math.MaxInt32 - 1
	// afterDefrag follows NF_IP_PRI_CONNTRACK_DEFRAG, so that prerouting counts a datagram once, as the input hook does.
	afterDefrag nftables.ChainPriority = -400 + 1
)

// transitCounter names a counter of the transit chains. "in" is out of the overlay, and "out" is into the overlay.
type transitCounter int

const (
	inPrerouting transitCounter = iota // at the start of the prerouting hook
	inBeforeACL                        // just before the ACL in that hook
	inAfterACL                         // just after the ACL
	inLocal                            // at the start of the input hook, and so for this host

	// These counters are at the start of the forward hook.
	inEntered
	outEntered
	inTestsEntered
	outTestsEntered

	// These counters are at the end of the forward hook.
	outLeft
	inTestsLeft
	outTestsLeft
	inTCPLeft
	inICMPLeft
	inOtherLeft

	// These counters are at the end of the postrouting hook.
	inTestsPassed
	outTestsPassed
	outTestsMisrouted // routed past the overlay
	outPassed
	outUnreachable
)

// transitKey names the counter of one address family.
type transitKey struct {
	family  byte
	counter transitCounter
}

// transitChains count packets for Transit.
type transitChains struct {
	selecting []chainRules                // base chains that jump to counting chains
	counting  []countingChain[transitKey] // in the order in which Transit reads them
}

// transitRule describes a counting rule, which exists once for each address family.
type transitRule struct {
	counter       transitCounter
	match, action []expr.Any
}

// newTransitChains builds the chains. With acl, they also count the packets that the ACL denies.
func newTransitChains(link string, acl bool) *transitChains {
	t := new(transitChains)
	t.countInbound(link, inPrerouting, baseChain("transit-offered", nftables.ChainHookPrerouting, afterDefrag))
	t.countInbound(link, inLocal, baseChain("transit-local", nftables.ChainHookInput, beforeAll))
	t.countForward(link)
	t.countPostrouting(link)
	if acl {
		// These two chains surround the ACL's prerouting chains, in the main table and in the owned table. Transit reads the
		// later chain first, so a packet that arrives between the two readings counts as denied, and the denials are never
		// underestimated.
		t.countInbound(link, inAfterACL, baseChain("transit-allowed", nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle+2))
		t.countInbound(link, inBeforeACL, baseChain("transit-judged", nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle-1))
	}
	return t
}

func (t *transitChains) all() []chainRules {
	all := slices.Clone(t.selecting)
	for _, c := range t.counting {
		all = append(all, c.chainRules)
	}
	return all
}

// countInbound adds a base chain that counts the packets out of the overlay, except test packets.
func (t *transitChains) countInbound(link string, counter transitCounter, base *nftables.Chain) {
	c := newCountingChain[transitKey](base)
	c.addUnnamed(matchInput(link), matchUDPPayload(TestInbound), countAndAccept())
	for _, v := range ipVersions {
		c.add(transitKey{v.family, counter}, matchInput(link), matchFamily(v.family), countAndAccept())
	}
	t.counting = append(t.counting, c)
}

// countForward adds the chains at both ends of the forward hook.
func (t *transitChains) countForward(link string) {
	entered := chainRules{chain: baseChain("transit-entered", nftables.ChainHookForward, beforeAll)}
	left := chainRules{chain: baseChain("transit-left", nftables.ChainHookForward, afterAll)}
	inTest := matchUDPPayload(TestInbound)
	outTest := matchUDPPayload(TestOutbound)
	t.branch(&entered, "-in", matchInput(link), func(ipVersion) []transitRule {
		return []transitRule{{inTestsEntered, inTest, countAndAccept()}, {inEntered, nil, countAndReturn()}}
	})
	t.branch(&entered, "-out", matchIntoOverlay(link), func(ipVersion) []transitRule {
		return []transitRule{{outTestsEntered, outTest, countAndAccept()}, {outEntered, nil, countAndAccept()}}
	})
	t.branch(&left, "-in", matchInput(link), func(v ipVersion) []transitRule {
		return []transitRule{
			{inTCPLeft, matchTCP(), countAndReturn()},
			{inICMPLeft, matchProtocol(v.icmp), countAndReturn()},
			{inTestsLeft, inTest, countAndAccept()},
			{inOtherLeft, nil, countAndReturn()},
		}
	})
	t.branch(&left, "-out", matchIntoOverlay(link), func(ipVersion) []transitRule {
		return []transitRule{{outTestsLeft, outTest, countAndAccept()}, {outLeft, nil, countAndAccept()}}
	})
	t.selecting = append(t.selecting, entered, left)
}

// countPostrouting adds the chains at the end of the postrouting hook, which also drop the test packets. These chains
// precede the ACL, so that a denied packet counts as passed, and not as a fault of the host.
func (t *transitChains) countPostrouting(link string) {
	passed := chainRules{chain: baseChain("transit-passed", nftables.ChainHookPostrouting, beforeLeavingACL)}
	// Before Linux 5.5, postrouting does not know the incoming interface, so only the payload identifies a test packet.
	t.branch(&passed, "-tests", matchUDPPayload(testPayload), func(ipVersion) []transitRule {
		return []transitRule{
			{inTestsPassed, matchUDPPayload(TestInbound), countAndDrop()},
			{outTestsPassed, slices.Concat(matchIntoOverlay(link), matchUDPPayload(TestOutbound)), countAndDrop()},
			{outTestsMisrouted, matchUDPPayload(TestOutbound), countAndDrop()},
		}
	})
	t.branch(&passed, "-out", matchIntoOverlay(link), func(v ipVersion) []transitRule {
		return []transitRule{{outUnreachable, matchICMPType(v.icmp, v.unreachable), count()}, {outPassed, nil, countAndAccept()}}
	})
	t.selecting = append(t.selecting, passed)
}

// branch adds a counting chain, to which base jumps for the packets that match. The chain has the name of base with the
// suffix, and has the given rules once for each IP version.
func (t *transitChains) branch(base *chainRules, suffix string, match []expr.Any, rules func(ipVersion) []transitRule) {
	c := newCountingChain[transitKey](&nftables.Chain{Name: base.chain.Name + suffix})
	for _, v := range ipVersions {
		for _, r := range rules(v) {
			c.add(transitKey{v.family, r.counter}, r.match, matchFamily(v.family), r.action)
		}
	}
	base.rules = append(base.rules, slices.Concat(match, jumpTo(c.chain.Name)))
	t.counting = append(t.counting, c)
}

// matchIntoOverlay matches the packets for the overlay, except the probes that a trace drops before the tunnel.
func matchIntoOverlay(link string) []expr.Any {
	return slices.Concat(matchOutput(link), compareMeta(expr.MetaKeyPRIORITY, expr.CmpOpNeq, hostOrder(containedClass)))
}

// CountTransit says whether the next Apply or Repair installs the counters of Transit also without Desired.CountTransit.
func (f *Firewall) CountTransit(on bool) {
	f.lock()
	defer f.unlock()
	f.countTransit = on
}

// Transit returns the counters of IPv4 and IPv6, and the Generation of the table that has them. It fails while the table
// lacks the counters.
func (f *Firewall) Transit() (out [2]Transit, generation uint64, _ error) {
	f.lock()
	defer f.unlock()
	hasACL := f.desired != nil && f.desired.Policy.Denies()
	packets, err := readChains(f, newTransitChains(f.link, hasACL).counting...)
	if err != nil {
		return out, 0, err
	}
	for i, v := range ipVersions {
		n := func(name transitCounter) int64 { return int64(packets[transitKey{v.family, name}]) }
		denied := n(inBeforeACL) - n(inAfterACL) // 0 without an ACL
		requests := n(inTCPLeft) + n(inICMPLeft)
		inLeft := requests + n(inOtherLeft)
		// In.Offered has the packets that are to be forwarded: all that have arrived, less those for this host and those denied.
		// Tests adds the test packets that the forward hook has dropped (entered, but not left) to those that have passed.
		// Only test packets are counted in postrouting on their way out of the overlay, so In.Passed repeats In.Left.
		// Packets for the overlay are first counted in the forward hook, so Out.Offered repeats Out.Entered.
		out[i] = Transit{
			In: Direction{
				Offered: n(inPrerouting) - n(inLocal) - denied,
				Entered: n(inEntered),
				Left:    inLeft,
				Passed:  inLeft,
				Tests:   n(inTestsPassed) + n(inTestsEntered) - n(inTestsLeft),
			},
			Out: Direction{
				Offered: n(outEntered),
				Entered: n(outEntered),
				Left:    n(outLeft),
				Passed:  n(outPassed),
				Tests:   n(outTestsPassed) + n(outTestsEntered) - n(outTestsLeft),
			},
			Requests:    requests,
			Unreachable: n(outUnreachable),
		}
	}
	return out, f.installed, nil
}
