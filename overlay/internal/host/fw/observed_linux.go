package fw

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// The counters of this file let the gateway notice faults of the host or of the LAN (docs/dev/forwarding-test.md).
// The gateway also sends "test packets" through its own host to test forwarding. Their payloads are TestInbound and
// TestOutbound. A rule for such packets ends a chain early, so that they do not count as traffic.

// sourceCounters returns the chain that counts the packets that the LANs send into the overlay. At a standby gateway,
// these counters show that hosts route through the wrong gateway. A packet counts for the longest of d.Prefixes that
// contains its source. Test packets and packets from tunnels count for no prefix.
func sourceCounters(link string, d Desired) countingChain[netip.Prefix] {
	c := newCountingChain[netip.Prefix](baseChain("transit-sources", nftables.ChainHookForward, afterAll))
	c.addUnnamed(matchOutput(link), matchUDPPayload(TestOutbound), countAndAccept())
	for _, tunnel := range d.tunnels(link) {
		c.addUnnamed(matchOutput(link), matchInput(tunnel), countAndAccept())
	}
	longestFirst := func(a, b netip.Prefix) int { return cmp.Compare(b.Bits(), a.Bits()) }
	for _, p := range slices.SortedStableFunc(slices.Values(d.Prefixes), longestFirst) {
		c.add(p, matchIntoOverlay(link), matchAddress(p, source), countAndAccept())
	}
	return c
}

// Sources returns how many packets each of Desired.Prefixes has sent into the overlay since the table was installed.
// The result is empty without Desired.CountSources.
func (f *Firewall) Sources() (map[netip.Prefix]uint64, error) {
	f.lock()
	defer f.unlock()
	if f.desired == nil || !f.desired.CountSources {
		return nil, nil
	}
	return sourceCounters(f.link, *f.desired).read(f)
}

// needsConntrack reports whether the rules work only for tracked packets out of the overlay.
func (d Desired) needsConntrack() bool {
	return d.Policy.Denies() || len(d.Map) > 0 || len(d.Masquerade) > 0 || len(d.Exit.Uplinks) > 0
}

// untrackedCounter returns the chain that counts the packets out of the overlay that a notrack rule has matched, before
// the ACL drops them. The only named counter has the name of the link.
func untrackedCounter(link string) countingChain[string] {
	c := newCountingChain[string](baseChain("transit-untracked", nftables.ChainHookPrerouting, *nftables.ChainPriorityConntrack+1))
	c.addUnnamed(matchInput(link), matchUDPPayload(TestInbound), countAndAccept())
	c.add(link, matchInput(link), matchState(expr.CtStateBitUNTRACKED), count())
	return c
}

// Untracked returns how many untracked packets have come out of the overlay since the table was installed, and whether
// the rules need conntrack. It needs Desired.CountUntracked.
func (f *Firewall) Untracked() (packets uint64, needed bool, _ error) {
	f.lock()
	defer f.unlock()
	if f.desired == nil || !f.desired.needsConntrack() {
		return 0, false, nil
	}
	counters, err := untrackedCounter(f.link).read(f)
	return counters[f.link], true, err
}

// localCounter returns the chain that counts the packets out of the overlay for this host. Forwarded packets do not pass
// its hook.
func localCounter(link string) chainRules {
	return chainRules{baseChain(inputChain, nftables.ChainHookInput, beforeAll), [][]expr.Any{slices.Concat(matchInput(link), count())}}
}

// Routed returns the counters that every table with Desired.Restrict has.
func (f *Firewall) Routed() (Routed, error) {
	f.lock()
	defer f.unlock()
	forwarded, errForwarded := f.readCounters(forwardChain)
	local, errLocal := f.readCounters(inputChain)
	// The forward chain counts at its jumps to "inbound" and "outbound", and the input chain has one counter.
	if len(forwarded) != 2 || len(local) != 1 {
		return Routed{}, fmt.Errorf("read counters: %w", cmp.Or(errForwarded, errLocal, errChainChanged))
	}
	return Routed{In: int64(forwarded[0]), Out: int64(forwarded[1]), Local: int64(local[0]), Generation: f.installed}, nil
}
