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

// A rule that allows a flow sets a conntrack label, and the later packets of the flow skip the rules. Each generation of
// the rules has labels of its own, so the transaction that changes the rules also makes every cached verdict invalid.

// verdictKind says which list of rules has allowed a flow. A flow between two tunnels needs several verdicts.
type verdictKind int

const (
	inboundVerdict verdictKind = iota
	outboundVerdict
	siteVerdict
	publicVerdict
	verdictKinds
)

// generationSlots is how many generations have room below the labels with a fixed meaning.
const generationSlots = 15

// labelsOf returns the labels of a slot.
func labelsOf(slot int) hostnet.Labels {
	return (1<<verdictKinds - 1) << ((slot - 1) * int(verdictKinds))
}

func (g generation) label(kind verdictKind) hostnet.Labels {
	return 1 << ((g.slot-1)*int(verdictKinds) + int(kind))
}

// acceptCached returns the rule that accepts the packets of a flow that has a verdict, and none of the labels in unless.
// The denial of a parent overrides a verdict, because the flow may get its verdict before meshd has stored that denial.
func (d Desired) acceptCached(kind verdictKind, unless hostnet.Labels) [][]expr.Any {
	if d.generation.slot == 0 {
		return nil
	}
	allowed := d.generation.label(kind)
	return oneRule(matchLabels(allowed|unless|hostnet.LabelParentDenied, allowed), accept())
}

func (d Desired) cacheVerdict(kind verdictKind) [][]expr.Any {
	if d.generation.slot == 0 {
		return nil
	}
	return oneRule(setLabels(d.generation.label(kind)))
}

// markerFormat names an empty chain, from which this process, the next process and the gateways of other meshes on this
// host learn the generation of a table.
const markerFormat = "generation-%d-%s"

func (g generation) marker() []chainRules {
	if g.slot == 0 {
		return nil
	}
	return []chainRules{{chain: &nftables.Chain{Name: fmt.Sprintf(markerFormat, g.slot, g.rules)}}}
}

// installedGenerations returns the generations in the tables of all gateways on this host.
func installedGenerations(chains []*nftables.Chain) (all []generation) {
	for _, c := range chains {
		var g generation
		_, err := fmt.Sscanf(c.Name, markerFormat, &g.slot, &g.rules)
		if err == nil && strings.HasPrefix(c.Table.Name, TableName("")) && 1 <= g.slot && g.slot <= generationSlots {
			all = append(all, g)
		}
	}
	return all
}

// rulesDigest identifies the chains of the ACL. It is derived from those chains, so no input of a verdict can be missing.
func rulesDigest(link string, d Desired) string {
	d.generation = generation{}
	d.missing = 0
	sum := sha256.New()
	for _, c := range aclChains(link, d, *nftables.ChainPriorityMangle, false) {
		fmt.Fprintln(sum, c.chain.Name)
		for _, rule := range c.rules {
			for _, e := range rule {
				encoded, _ := expr.Marshal(byte(nftables.TableFamilyINet), e) // installing the rule reports the error
				sum.Write(encoded)
			}
			fmt.Fprintln(sum)
		}
	}
	return fmt.Sprintf("%x", sum.Sum(nil)[:12])
}

// generationFor returns the generation of the rules of d. New rules get a slot that no table uses, whose labels are cleared
// first. If the kernel's state is unknown or the labels cannot be cleared, every packet meets the rules.
func (f *Firewall) generationFor(d Desired, have *kernelState) generation {
	if !d.Policy.Denies() || f.missing.has(featureLabels) {
		return generation{}
	}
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
	if i := slices.IndexFunc(have.generations, func(g generation) bool { return g.rules == f.cache.rules }); i >= 0 {
		f.cache.last = have.generations[i]
		return f.cache.last
	}
	for n := range generationSlots { // the slot after the last has had the longest time to lose its flows
		next := generation{slot: (f.cache.last.slot+n)%generationSlots + 1, rules: f.cache.rules}
		if slices.ContainsFunc(have.generations, func(g generation) bool { return g.slot == next.slot }) {
			continue
		}
		if err := f.clearLabels(labelsOf(next.slot)); err != nil {
			f.log.Debug("verdicts are not cached", "err", err)
			break
		}
		f.cache.last = next
		return next
	}
	return generation{}
}

// verdictCache is what generationFor keeps between its calls.
type verdictCache struct {
	state string // the digest of the last desired state
	rules string // the result of rulesDigest for that state
	last  generation
}
