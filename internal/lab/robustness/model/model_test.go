package model

import (
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/lab/robustness/scenario"
)

func TestVerdicts(t *testing.T) {
	type values = []scenario.Value
	type ops = []scenario.Op
	const catchUp = "catch up"
	for _, c := range []struct {
		name     string
		site     values // of site 2
		ops      ops    // at site 2
		acl      string
		from, to string
		want     Verdict
	}{
		{"no ACL", nil, nil, "", "s1-host", "s2-host", Must},
		{"first rule decides", nil, ops{scenario.SetACL}, "allow from site:s1-main to any tcp 1-1023;deny from any to any", "s1-host", "s2-host", Must},
		{"other port", nil, ops{scenario.SetACL}, "allow from any to any tcp 80,443;deny from 10.1.0.0/16 to any", "s1-host", "s2-host", MustNot},
		{"ACL of the destination", values{scenario.OwnOrg}, ops{scenario.SetACL}, "deny from any to any", "s2-host", "s1-host", Must},
		{"strict site", values{scenario.OwnOrg, scenario.Strict}, nil, "", "s1-host", "s2-host", MustNot},
		{"phone at its own site", values{scenario.Phone}, ops{scenario.SetACL}, "deny from 10.2.4.7 to any", "s2-phone", "s2-host", MustNot},
		{"phone at 0.3.0", values{scenario.Phone, scenario.Released}, ops{scenario.SetACL}, "deny from 10.2.4.7 to any", "s2-phone", "s2-host", Either},
		{"guest", nil, nil, "", "s2-guest", "s1-host", MustNot},
		{"resolver under a deny rule", nil, ops{scenario.SetACL}, "deny from any to any", "s2-host", "isp", Must},
		{"captured resolver", values{scenario.Strict}, ops{scenario.GrantPublic}, "", "s2-host", "isp", Must},
		{"before a grant", nil, nil, "", "s1-host", "s2-bmc", MustNot},
		{"later grant", nil, ops{scenario.Grant}, "", "s1-host", "s2-bmc", Must},
		{"later grant at a strict site", values{scenario.Strict}, ops{scenario.Grant}, "", "s1-host", "s2-bmc", MustNot},
		{"kill", nil, ops{scenario.Kill}, "", "s1-host", "s2-host", MustNot},
		{"failover", values{scenario.Pair}, ops{scenario.Kill}, "", "s1-host", "s2-host", Must},
		{"service of a killed gateway", values{scenario.Pair}, ops{scenario.Kill}, "", "s1-host", "s2-a", Either},
		{"denied service of a killed gateway", values{scenario.Pair}, ops{scenario.SetACL, scenario.Kill}, "deny from any to any", "s1-host", "s2-a", MustNot},
		{"revocation", nil, ops{scenario.Revoke}, "", "s2-host", "s1-host", MustNot},
		{"ACL behind a partition", values{scenario.Phone}, ops{scenario.Cut, scenario.SetACL, scenario.Heal}, "deny from any to any", "s2-phone", "s2-host", Must},
		{"standby behind a partition", values{scenario.Pair, scenario.OwnOrg}, ops{scenario.Cut, scenario.SetACL, scenario.Heal}, "deny from any to any", "s1-host", "s2-host", Either},
		{"standby after a partition", values{scenario.Pair, scenario.OwnOrg}, ops{scenario.Cut, scenario.SetACL, scenario.Heal, catchUp}, "deny from any to any", "s1-host", "s2-host", MustNot},
		{"restore", values{scenario.OwnOrg}, ops{scenario.Backup, scenario.SetACL, scenario.Restore, catchUp}, "deny from any to any", "s1-host", "s2-host", MustNot},
	} {
		t.Run(c.name, func(t *testing.T) {
			sc := scenario.Scenario{Sites: []scenario.Site{{N: 2, Values: c.site}}, Events: []scenario.Event{{Kind: scenario.LaterGrant, Site: 2}}}.Valid()
			m := New(sc)
			for _, op := range c.ops {
				m.Apply(scenario.Step{Op: op, Site: sc.Site(2), Rules: strings.Split(c.acl, ";")})
				if op == catchUp {
					m.CatchUp()
				}
			}
			endpoint := func(name string) scenario.Endpoint {
				all := sc.Endpoints()
				return all[slices.IndexFunc(all, func(e scenario.Endpoint) bool { return e.Name == name })]
			}
			f := scenario.Flow{From: endpoint(c.from), To: endpoint(c.to), Protocol: "tcp", Port: 22}
			if got := m.Verdict(f); got.Verdict != c.want {
				t.Errorf("%v: got %v, want %s", f, got, c.want)
			}
		})
	}
}

// An exclusion that is too wide makes the test pass without showing anything.
func TestFewFlowsAreUndecided(t *testing.T) {
	counts := make(map[Verdict]int)
	for seed := range uint64(30) {
		sc := scenario.Generate(seed)
		m, flows := New(sc), sc.Flows()
		for _, step := range sc.Steps() {
			m.Apply(step)
			m.CatchUp()
			for i, f := range flows {
				f.Established = i%4 < 2
				counts[m.Verdict(f).Verdict]++
			}
		}
	}
	if all := counts[Must] + counts[MustNot] + counts[Either]; 10*counts[Either] > all || 10*counts[MustNot] < all {
		t.Errorf("the verdicts are %v; want at most a tenth %q, and at least a tenth %q", counts, Either, MustNot)
	}
}
