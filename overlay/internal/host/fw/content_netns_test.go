//go:build integration && linux

package fw

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// withSites returns the state of a gateway whose peers have the LANs 192.168.N.0/24, and belong to the organisation uni.
func withSites(t *testing.T, acl string, sites ...int) Desired {
	t.Helper()
	rules, err := policy.Parse("acl", acl)
	if err != nil {
		t.Fatal(err)
	}
	lans := []netip.Prefix{netip.MustParsePrefix("192.168.10.0/24")}
	d := Desired{MTU: 1420, Restrict: true, Prefixes: lans, Egress: Egress{Uplinks: []string{"wan0"}, Inner: []string{"lan0"}, Own: lans}}
	var members []policy.Member
	for _, n := range sites {
		lan := netip.MustParsePrefix(fmt.Sprintf("192.168.%d.0/24", n))
		members = append(members, policy.Member{Organisation: "uni", Site: fmt.Sprint("s", n), Prefixes: []netip.Prefix{lan}})
		d.Egress.Mesh = append(d.Egress.Mesh, lan)
	}
	d.Policy = policy.At(policy.Member{Organisation: "lab", Site: "here"}, rules, members)
	return d
}

// changesOf returns how many tables, chains and rules an action adds or deletes.
func changesOf(t *testing.T, action func()) (changes int) {
	t.Helper()
	c, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{Groups: 1 << (unix.NFNLGRP_NFTABLES - 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = growBuffers(c)
	action()
	last, err := kernel{}.rulesetGeneration()
	for err == nil {
		var messages []netlink.Message
		_ = c.SetReadDeadline(time.Now().Add(testwait.Deadline))
		messages, err = c.Receive()
		for _, m := range messages {
			id, endsTransaction := rulesetGenerationOf(m)
			if !endsTransaction {
				changes++
			} else if id == last {
				return changes
			}
		}
	}
	t.Fatal(err)
	return 0
}

func TestJoinCostsTheSameForAnyNumberOfRulesAndSites(t *testing.T) {
	if !isolated(t) {
		return
	}
	cost := func(rules, sites int) (changes int, idleAllocations float64) {
		var acl strings.Builder
		for n := range rules - 1 {
			fmt.Fprintf(&acl, "allow from org:uni to any tcp %d\n", 1000+2*n)
		}
		acl.WriteString("deny from any to any")
		var members []int
		for n := range sites {
			members = append(members, 30+2*n)
		}
		f := mustOpen(t, "pm0")
		defer f.Close()
		before, after := withSites(t, acl.String(), members...), withSites(t, acl.String(), append(members, 20)...)
		mustApply(t, f, before)
		mustApply(t, f, before)
		reading := f.snapshot.rules
		changes = changesOf(t, func() { mustApply(t, f, after) })
		idleAllocations = testing.AllocsPerRun(3, func() { mustApply(t, f, after) })
		if f.snapshot.rules != reading {
			t.Errorf("%d rules: the ruleset was read again after our own transactions", rules)
		}
		return changes, idleAllocations
	}
	few, fewAllocations := cost(20, 2)
	many, manyAllocations := cost(2000, 2)
	large, _ := cost(20, 100)
	if many != few || large != few {
		t.Errorf("a join changes %d objects with 20 rules, %d with 2,000 rules, and %d with 100 sites", few, many, large)
	}
	if manyAllocations > 2*fewAllocations {
		t.Errorf("an Apply without a change allocates %.0f times with 2,000 rules, and %.0f times with 20", manyAllocations, fewAllocations)
	}
}

func TestTransactionOfAnotherProcessIsNeverTakenForOurs(t *testing.T) {
	if !isolated(t) {
		return
	}
	f, other := mustOpen(t, "pm0"), mustOpen(t, "pm1")
	defer f.Close()
	defer other.Close()
	lastIsOwn := func() bool {
		t.Helper()
		id, err := kernel{}.rulesetGeneration()
		if err != nil {
			t.Fatal(err)
		}
		return f.hasCommitted(id)
	}
	const acl = "deny from any to any"
	mustApply(t, f, withSites(t, acl, 30))
	mustApply(t, f, withSites(t, acl, 30, 32))
	if !lastIsOwn() {
		t.Error("the transaction of a join counts as another process's")
	}
	mustApply(t, other, Desired{MTU: 1420})
	if lastIsOwn() {
		t.Error("the transaction of another gateway counts as ours")
	}
	f.snapshot.committed(f.table, nil) // as if the other transaction had come just before one of ours
	mustApply(t, other, Desired{MTU: 1400})
	if lastIsOwn() {
		t.Error("no transaction is reported after two processes have taken turns")
	}
}

func TestFlowFollowsTheMembersOfAGroupAndKeepsItsHits(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	seen := &observer{hits: make(map[int]uint64)}
	f := mustOpen(t, "pm0")
	client := mustDialUDP(t, far, "192.168.20.2:700", "192.168.10.2:53")
	server := mustDialUDP(t, lan, "192.168.10.2:53", "192.168.20.2:700")
	const rounds = 4 * generationSlots
	for round := range rounds {
		sites, allowed := []int{30 + round}, round%2 == 0
		if !allowed {
			sites = append(sites, 20)
		}
		d := withSites(t, "deny from org:uni to any udp 53", sites...)
		d.Policy.Observer = seen
		mustApply(t, f, d)
		if arrives(t, client, server, allowed) != allowed {
			t.Fatalf("round %d: the datagram passes: %t", round, !allowed)
		}
		if err := f.CountHits(); err != nil {
			t.Fatal(err)
		}
	}
	if f.Generation() != 1 || seen.hits[1] != rounds/2 {
		t.Errorf("%d installations and %d hits, want 1 and %d", f.Generation(), seen.hits[1], rounds/2)
	}
}

func TestChangedTablesEqualNewTablesAndAreAdopted(t *testing.T) {
	if !isolated(t) {
		return
	}
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	// rules lists both tables, with the name of the chain before each rule. A set has no order.
	rules := func() (lines []string) {
		chain := ""
		for line := range strings.Lines(regexp.MustCompile(`/acl-.*`).ReplaceAllString(sh(t, "nft -s list ruleset"), "")) {
			if strings.HasPrefix(line, "\tchain") {
				chain = line
			}
			if strings.HasPrefix(line, "\t\t") || line == chain {
				lines = append(lines, chain+line)
			}
		}
		slices.Sort(lines)
		return lines
	}
	f := mustOpen(t, "pm0")
	for round := range 8 {
		var d Desired
		for range 4 {
			sites := slices.DeleteFunc([]int{20, 22, 24, 26, 28}, func(int) bool { return random.IntN(3) == 0 })
			d = withSites(t, "allow from site:s20 to any tcp 22\nallow from org:uni to any udp 53\ndeny from any to any", sites...)
			mustApply(t, f, d)
		}
		changed := rules()
		if err := f.Detach(); err != nil {
			t.Fatal(err)
		}
		next, err := Open(Config{Link: "pm0", Keep: true})
		if err != nil {
			t.Fatal(err)
		}
		f = next
		if mustApply(t, f, d); f.Generation() != 0 {
			t.Errorf("round %d: the next process has replaced the table", round)
		}
		sh(t, "nft flush ruleset")
		mustApply(t, f, d)
		if diff := cmp.Diff(rules(), changed); diff != "" {
			t.Fatalf("round %d (-new +changed):\n%s", round, diff)
		}
	}
}

func TestRedirectionOfDNSDoesNotReplaceTheTable(t *testing.T) {
	if !isolated(t) {
		return
	}
	f := mustOpen(t, "pm0")
	defer f.Close()
	mustApply(t, f, withSites(t, "deny from any to any", 30))
	for _, listeners := range [][]netip.AddrPort{{netip.MustParseAddrPort("192.168.10.1:5353")}, nil} {
		if err := errors.Join(f.RedirectDNS(listeners), f.Repair()); err != nil {
			t.Fatal(err)
		}
		have, err := f.readState()
		redirects := slices.ContainsFunc(have.chains, func(c *nftables.Chain) bool { return c.Name == "dns-in" && c.Hooknum != nil })
		if err != nil || redirects != (listeners != nil) || !slices.Equal(have.comments, f.wanted.comments) || f.Generation() != 1 {
			t.Errorf("with the listeners %v: redirects: %t, installations: %d, error: %v", listeners, redirects, f.Generation(), err)
		}
	}
}
