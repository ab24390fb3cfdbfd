package core_test

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// mustPolice sets a policy, and waits until only the gateways in behind lack it.
func (w *world) mustPolice(issuer int, text string, behind ...string) {
	w.t.Helper()
	w.must(w.meshes[issuer].Trust().SetPolicy(text))
	w.until(10*time.Second, "all have the policy", func() bool { return slices.Equal(w.meshes[issuer].Trust().Policy().Behind, behind) })
}

func (w *world) judge(at int, from, to string) (core.Verdict, error) {
	return w.meshes[at].Trust().Judge(w.t.Context(),
		core.Flow{From: netip.MustParseAddr(from), To: netip.MustParseAddr(to), Protocol: "tcp", Port: 22})
}

func TestPolicyIsEachOrganisationsOwnAndOutlastsRecovery(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		kyoto := w.letKyotoIn()
		if err := w.meshes[1].Trust().SetPolicy(""); !errors.Is(err, core.ErrNotIssuer) {
			t.Errorf("at a member: %v", err)
		}
		const text = "# ours\ndeny from org:kyoto-u to any"
		w.mustPolice(0, text)
		w.mustPolice(kyoto, "deny from site:site2 to any")
		for ends, line := range map[[2]string]int{{"10.20.1.1", "10.1.0.1"}: 2, {"10.2.0.1", "10.20.1.1"}: 1, {"10.1.0.1", "10.20.1.1"}: 0} {
			if v, err := w.judge(kyoto, ends[0], ends[1]); err != nil || v.Line != line || v.Allow != (line == 0) {
				t.Errorf("%v: %+v, %v", ends, v, err)
			}
		}
		if v, err := w.judge(kyoto, "10.2.0.1", "10.1.0.1"); err == nil {
			t.Errorf("an outsider is told %+v", v)
		}
		if doubts, _ := w.meshes[0].Trust().CheckPolicy("f", text+"\ndeny from org:kyoto to any"); len(doubts) != 1 || !strings.HasPrefix(doubts[0], "f:3: ") {
			t.Errorf("doubts: %q", doubts)
		}
		w.mustRecover(1, core.RecoverRequest{Secret: secret})
		late := w.letIn(1, "late", "", "10.9.0.0/16")
		w.until(time.Minute, "a newcomer has it", func() bool { return w.meshes[late].Trust().Policy().Text == text })
		if w.restart(late); w.meshes[late].Trust().Policy().Text != text {
			t.Error("it starts without")
		}
	})
}

func TestLocalRulesPrecedeTheSignedACLAndStrictDeniesOtherOrganisations(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		kyoto := w.letKyotoIn()
		w.reopen(0, func(c *core.Config) { c.Strict, c.ACL = true, []string{"deny from site:site3 to any"} })
		w.routesTo("10.20.1.0/24", "gw-kyoto-main", 0)
		w.routesTo("10.2.0.0/16", "gw-site2", 0)
		w.routesTo("10.3.0.0/16", "gw-site3", 0)
		check := func(from string, allow bool, rule string) {
			t.Helper()
			if v, err := w.judge(0, from, "10.0.0.1"); err != nil || v.Allow != allow || !strings.Contains(v.Rule, rule) {
				t.Errorf("from %s: %+v, %v; want %q", from, v, err, rule)
			}
		}
		check("10.20.1.1", false, "strict")
		check("10.2.0.1", true, "no rule matches")
		const text = "group friends = site:kyoto-main, site:site3\nallow from group:friends to any\ndeny from any to any"
		w.refuses(w.meshes[0].Trust().SetPolicy(text+"\ntest deny from org:kyoto-u to any"), "policy:4: test failed: line 2 allows")
		w.mustPolice(0, text)
		check("10.20.1.1", true, "group:friends")
		check("10.3.0.1", false, "local rule 1")
		w.refuses(w.meshes[0].SetACL([]string{"permit all"}), "local rule 1")
		if p := w.meshes[0].Trust().Policy(); len(p.Local) != 3 || p.Sites["kyoto-main"] != "kyoto-u" {
			t.Errorf("the policy does not show the local rule, the two of strict, and the binding: %+v", p)
		}
		for warning, rules := range map[string][]string{
			"local rule 1: the mesh has no site or organisation": {"deny from org:kyoto to any"},
			"local rule 2: local rule 1 comes first":             {"allow from any to any", "deny from site:site3 to any"},
		} {
			w.must(w.meshes[0].SetACL(rules))
			testwait.Within(t, time.Minute, warning, func() bool { return strings.Contains(strings.Join(w.meshes[0].Status().Warnings, " "), warning) })
		}
		w.must(w.meshes[0].SetACL(nil))
		w.mustPolice(0, "allow from site:plant/site3 to any\ndeny from any to any")
		check("10.3.0.1", false, "deny from any")
		w.mustPolice(0, text) // without the mistyped organisation
		check("10.3.0.1", true, "group:friends")
		if got := w.meshes[1].Trust().Policy().Text; got != text || w.meshes[kyoto].Trust().Policy().Text != "" {
			t.Errorf("another gateway has %q", got)
		}
		const byPrefix = "allow from 10.20.1.0/24 to any\ndeny from any to any\noutbound deny from site:site2 to any\n"
		for _, text := range []string{byPrefix + "bind 10.20.1.0/24 to earlier", byPrefix} { // the next policy keeps the holder
			w.mustPolice(0, text)
			check("10.20.1.1", false, "deny from any")
		}
		if v, err := w.judge(0, "10.2.0.1", "10.20.1.1"); err != nil || v.Allow || v.Line != 3 || v.Gateway != "gw-site2" {
			t.Errorf("outbound: %+v, %v", v, err)
		}
	})
}

func TestEmbeddedGatewayEnforcesThePolicy(t *testing.T) {
	t.Parallel()
	withNetwork(t, func(t *testing.T, p *programs) {
		a := mustOpen(t, p.config(0, mustInit(t, "one", "10.1.0.0/16")))
		if err := a.Trust().SetPolicy("deny from site:two to site:one"); err != nil {
			t.Fatal(err)
		}
		b := mustOpen(t, p.config(1, p.join(a, 1, "two", "10.2.0.0/16")))
		mustGreet(t, a)
		mustGreet(t, b)
		if got, err := greeting(t.Context(), a, "two:80"); got != "hello" {
			t.Fatalf("out, and the answer in: %v", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		if got, err := greeting(ctx, b, "one:80"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("in: %q, %v", got, err)
		}
		testwait.True(t, "a hit of the rule", func() bool {
			hits, err := a.Trust().PolicyHits()
			return err == nil && len(hits) == 3 && hits[0].Packets > 0 && a.Status().Counters["acl.denied"] > 0
		})
	})
}
