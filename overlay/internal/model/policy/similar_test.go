package policy

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// manySites returns sites with one LAN each. Every fifth site is of another organisation.
func manySites(n int) Mesh {
	m := Mesh{Organisation: "uni"}
	for i := range n {
		lan := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 0}), 24)
		member := Member{Organisation: "uni", Site: fmt.Sprint("s", i), Granted: []netip.Prefix{lan}, Overlay: netip.MustParseAddr(fmt.Sprintf("fd00::%x", i+1))}
		member.Prefixes = []netip.Prefix{lan, member.overlayPrefix()}
		if i%5 == 4 {
			member.Organisation = "eth"
		}
		m.Members = append(m.Members, member)
	}
	return m
}

func randomRules(r *rand.Rand, n int) (lines []string) {
	pick := func(words ...string) string { return words[r.IntN(len(words))] }
	for range n {
		from := pick("any", "org:uni", "org:eth", "site:s1", "site:s9", "10.0.2.0/25", "10.0.32.0/19", "10.0.69.7")
		to := pick("any", "site:s0", "site:s66", "10.0.3.0/25", "10.0.16.0/20")
		if r.IntN(5) == 0 {
			lines = append(lines, "outbound "+pick("allow", "deny")+" from "+from+" to "+pick("any", "org:eth", "site:s9", "10.0.0.0/18"))
		} else {
			lines = append(lines, pick("allow", "deny")+" from "+from+" to "+to+pick("", " tcp", " tcp 2"))
		}
	}
	return lines
}

// allows is the verdict of the gateways, without a shortcut.
func allows(m Mesh, rules []Rule, from, to Member, flow Flow) bool {
	if to.Organisation == m.Organisation {
		return At(to, rules, []Member{from}).Match(flow).Allow
	}
	return from.Organisation != m.Organisation || At(from, rules, []Member{to}).Outbound().Match(flow).Allow
}

func TestShortcutsLoseNoChangedConnection(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	mesh := manySites(maxUnsampled + 6)
	for range 40 {
		lines := randomRules(r, 4)
		before := State{Mesh: mesh, Rules: mustParse(t, strings.Join(lines, "\n")).Rules}
		lines[r.IntN(len(lines))] = randomRules(r, 1)[0]
		if r.IntN(4) == 0 {
			slices.Reverse(lines)
		}
		after := State{Mesh: mesh, Rules: mustParse(t, strings.Join(lines, "\n")).Rules}
		changes, complete := Diff(t.Context(), before, after)
		if !complete {
			t.Fatalf("%q: not complete", lines)
		}
		c := newClassifier(slices.Concat(before.Rules, after.Rules))
		classes := make(map[string]string)
		for _, m := range mesh.Members {
			classes[m.Site] = c.class(m)
		}
		classOf := func(text string) string { return classes[strings.Fields(text)[0]] }
		for range 300 {
			from := mesh.Members[r.IntN(len(mesh.Members))]
			to := mesh.Members[r.IntN(len(mesh.Members))]
			flow := Flow{from.Granted[0].Addr().Next(), to.Granted[0].Addr().Next(), TCP, 2}
			allow := allows(mesh, after.Rules, from, to, flow)
			listed := slices.ContainsFunc(changes, func(c meshtypes.ConnectionChange) bool {
				return c.Allow == allow && classOf(c.From) == classes[from.Site] && classOf(c.To) == classes[to.Site]
			})
			if from.Site != to.Site && allow != allows(mesh, before.Rules, from, to, flow) && !listed {
				t.Fatalf("%q: %v changes, and the list is %v", lines, flow, changes)
			}
		}
	}
}

func TestShortcutsLoseNoFailedTest(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	mesh := manySites(maxUnsampled + 6)
	for range 40 {
		f := mustParse(t, strings.Join(randomRules(r, 4), "\n")+"\ntest "+randomRules(r, 1)[0])
		whole := tester{file: f, steps: maxSteps, tried: make(map[int]bool), failed: make(map[int]error)}
		for _, to := range mesh.Members {
			for _, from := range mesh.Members {
				if to.Organisation == mesh.Organisation {
					whole.runInbound(from, to, f.Tests, f.Rules)
				} else if from.Organisation == mesh.Organisation {
					whole.runOutbound(from, to, f.Tests, f.Rules)
				}
			}
		}
		if _, err := f.Check(t.Context(), mesh); (err != nil) != (len(whole.failed) > 0) {
			t.Fatalf("%s\nfails with %v, and for all pairs with %v", f.Text, err, whole.failed)
		}
	}
}

func TestOneRuleForAllSitesIsAShortList(t *testing.T) {
	mesh := manySites(2000)
	f := mustParse(t, "deny from any to any tcp 22\ntest deny from any to any tcp 22")
	changes, complete := Diff(t.Context(), State{Mesh: mesh}, State{Mesh: mesh, Rules: f.Rules})
	if !complete || len(changes) > 20 || !strings.Contains(fmt.Sprint(changes), "s0 (10.0.0.0/24) and 1598 more like it") {
		t.Errorf("complete %t: %v", complete, changes)
	}
	if _, err := f.Check(t.Context(), mesh); err != nil {
		t.Error(err)
	}
}

func TestCheckAndDiffEndWithTheirContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	mesh := manySites(3)
	f := mustParse(t, "deny from any to any\ntest deny from any to any")
	if _, complete := Diff(ctx, State{Mesh: mesh}, State{Mesh: mesh, Rules: f.Rules}); complete {
		t.Error("Diff has gone on")
	}
	if _, err := f.Check(ctx, mesh); !errors.Is(err, context.Canceled) {
		t.Errorf("Check returns %v", err)
	}
}
