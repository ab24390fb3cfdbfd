package fw

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// The ACL caches its verdicts in conntrack. A rule that allows a flow sets a conntrack label, and the later packets of
// the flow skip the rules.
//
// A cached verdict must not outlive the rules that gave it. So each version of the rules, a "generation", uses a group
// of labels of its own, a "slot". The transaction that changes the rules also changes the slot, and so makes every cached
// verdict invalid. Slot 0 means that nothing is cached.

// verdictKind says which list of rules has allowed a flow. A flow between two tunnels needs several verdicts.
type verdictKind int

const (
	inboundVerdict  verdictKind = iota // meshRules
	outboundVerdict                    // outboundRules
	siteVerdict                        // siteRules and clientRules
	publicVerdict                      // publicRules and publicSiteRules
	verdictKinds                       // the number of kinds, and so of the labels in a slot
)

// generationSlots is how many generations have room below the labels with a fixed meaning.
const generationSlots = 15

// labelsOf returns all labels of a slot. Slot 1 has the lowest verdictKinds bits, slot 2 the next bits, and so on.
func labelsOf(slot int) hostnet.Labels {
	return (1<<verdictKinds - 1) << ((slot - 1) * int(verdictKinds))
}

// label returns the label with which this generation caches one kind of verdict.
func (g generation) label(kind verdictKind) hostnet.Labels {
	return 1 << ((g.slot-1)*int(verdictKinds) + int(kind))
}

// acceptCached returns the rule that accepts the packets of a flow that has a cached verdict, and none of the labels in
// unless, which may be 0. Without a cache it returns no rule.
//
// A conntrack helper, such as that of FTP, expects further flows for a "parent" connection. The rule does not accept
// such a flow if its parent is denied, because the flow may have got its verdict before meshd has stored the denial
// (acl_expected_linux.go).
func (d Desired) acceptCached(kind verdictKind, unless hostnet.Labels) [][]expr.Any {
	if d.generation.slot == 0 {
		return nil
	}
	allowed := d.generation.label(kind)
	return oneRule(matchLabels(allowed|unless|hostnet.LabelParentDenied, allowed), accept())
}

// cacheVerdict returns the rules that label a flow as allowed. Without a cache it returns no rule.
//
// The kernel translates the later packets of an entry only while some NAT chain exists, and a flush deletes them all.
// Such a packet may thus enter the overlay with the LAN's address, so its verdict does not stand for the flow.
func (d Desired) cacheVerdict(link string, kind verdictKind) (rules [][]expr.Any) {
	if d.generation.slot == 0 {
		return nil
	}
	for _, translated := range []uint32{ctSourceNAT, ctDestinationNAT} {
		rules = append(rules, slices.Concat(matchOutput(link), matchStatus(ctConfirmed|translated, true), accept()))
	}
	return append(rules, setLabels(d.generation.label(kind)))
}

// markerFormat is the name of an empty chain that records the generation of a table. This process and the next process
// read the name to keep using a slot. The gateways of other meshes on this host read the name to avoid that slot.
const (
	markerFormat = markerPrefix + "%d-%s"
	markerPrefix = "generation-"
)

// marker returns the empty chain that markerFormat names, or no chain for the zero value.
func (g generation) marker() []chainRules {
	if g.slot == 0 {
		return nil
	}
	return []chainRules{{chain: &nftables.Chain{Name: fmt.Sprintf(markerFormat, g.slot, g.rules)}}}
}

// installedGenerations returns the generations in the tables of all gateways on this host.
func installedGenerations(chains []*nftables.Chain) (all []generation) {
	for _, c := range chains {
		if !strings.HasPrefix(c.Table.Name, TableName("")) || !strings.HasPrefix(c.Name, markerPrefix) {
			continue
		}
		var g generation
		if _, err := fmt.Sscanf(c.Name, markerFormat, &g.slot, &g.rules); err == nil && 1 <= g.slot && g.slot <= generationSlots {
			all = append(all, g)
		}
	}
	return all
}

// rulesDigest identifies the rules of the ACL. It hashes the content of the chains instead of fields of d, so the digest covers
// everything that a verdict depends on.
func rulesDigest(link string, d Desired) string {
	// The digest must not depend on the slot or on the kernel's features, which do not change a verdict.
	d.generation = generation{}
	d.missing = 0
	sum := sha256.New()
	for _, c := range contentOf(d, aclChains(link, d, *nftables.ChainPriorityMangle, false)) {
		fmt.Fprintln(sum, c.chain.Name, strings.Join(c.comments, ""))
	}
	return fmt.Sprintf("%x", sum.Sum(nil)[:12])
}

// generationFor returns the generation for the ACL of d. Rules that are already installed keep their generation. New rules
// get a slot that no table uses, and whose labels no conntrack entry has.
//
// have is nil if the ruleset could not be read. New rules then get the zero value, which turns the cache off. They also
// get the zero value if no slot is free, or if the labels cannot be cleared.
func (f *Firewall) generationFor(d Desired, have *kernelState) generation {
	if !d.Policy.Denies() || f.missing.has(featureLabels) {
		return generation{}
	}
	// rulesDigest builds all chains of the ACL, so it runs only when the desired state has changed.
	state := d.digest()
	if state != f.cache.state {
		f.cache.state = state
		f.cache.rules = rulesDigest(f.link, d)
	}
	if have == nil {
		if f.cache.last.rules == f.cache.rules {
			return f.cache.last
		}
		return generation{}
	}
	installed := installedGenerations(have.chains)
	// A saved ruleset may have brought back older rules with the same slot, which have then labelled flows.
	isUsable := func(g generation) bool {
		sharesSlot := func(other generation) bool { return other.slot == g.slot && other.rules != g.rules }
		return g.rules == f.cache.rules && !slices.ContainsFunc(installed, sharesSlot)
	}
	if i := slices.IndexFunc(installed, isUsable); i >= 0 {
		f.cache.last = installed[i]
		return f.cache.last
	}
	// The search takes the slots in turn, beginning after the last slot that was used. The flows that still have the
	// labels of that next slot have had the longest time to end.
	var free []int
	for n := range generationSlots {
		slot := (f.cache.last.slot+n)%generationSlots + 1
		if !slices.ContainsFunc(installed, func(g generation) bool { return g.slot == slot }) {
			free = append(free, slot)
		}
	}
	if len(free) == 0 {
		return generation{}
	}
	if err := f.takeSlot(free); err != nil {
		f.log.Debug("verdicts are not cached", "err", err)
		return generation{}
	}
	f.cache.last = generation{slot: free[0], rules: f.cache.rules}
	return f.cache.last
}

// slotsPerListing is how many slots one listing of conntrack clears. The other slots were in use last, so many of their flows
// still exist, and each of those would need a request.
const slotsPerListing = 8

// takeSlot makes sure that no conntrack entry has a label of the first free slot. If that needs a listing of conntrack,
// takeSlot also clears the next slots, so that the next generations need no listing.
func (f *Firewall) takeSlot(free []int) error {
	taken := labelsOf(free[0])
	if f.snapshot.cleared&taken == 0 {
		var labels hostnet.Labels
		for _, slot := range free[:min(len(free), slotsPerListing)] {
			labels |= labelsOf(slot)
		}
		if err := f.clearLabels(labels); err != nil {
			return err
		}
		f.snapshot.cleared = labels
	}
	f.snapshot.cleared &^= taken
	return nil
}

// verdictCache is what generationFor keeps between its calls.
type verdictCache struct {
	state string     // the digest of the last desired state
	rules string     // the result of rulesDigest for that state
	last  generation // the last result of generationFor that had a slot
}
