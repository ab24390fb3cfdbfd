//go:build integration && linux

package fw

import (
	"net/netip"
	"testing"
)

func TestRuleThatTranslatesAFlowIsNamed(t *testing.T) {
	if !isolated(t) {
		return
	}
	nat := func(table, priority, rules string) string {
		return "nft 'table inet " + table + " { chain c { type nat hook postrouting priority " + priority + "; " + rules + "; }; }'"
	}
	const none, unknown = "none", "invalid IP"
	lan := netip.MustParsePrefix("10.1.0.0/16")
	diagnose := func() []SourceNAT {
		found, err := DiagnoseNAT("pm0", Flow{In: "lan0", Out: "pm0", From: netip.MustParseAddr("10.1.0.9"), To: netip.MustParseAddr("10.2.0.9")}, lan)
		if err != nil {
			t.Fatal(err)
		}
		return found
	}
	ours := nat(TableName("pm0"), "90", "oifname pm0 ip saddr 10.1.0.0/16 snat ip to ip saddr") + " && "
	for rules, want := range map[string]string{
		nat("n", "100", "masquerade"):                                      unknown,
		nat("n", "100", "oifname pm0 snat ip to 192.0.2.1"):                "192.0.2.1",
		nat("n", "100", "oifname wan0 masquerade"):                         none,
		nat("n", "100", "meta mark 1 masquerade"):                          none,
		nat("n", "100", "ip daddr 10.0.0.0/8 return; masquerade"):          none,
		ours + nat("n", "100", "masquerade"):                               none,
		ours + nat("n", "50", "masquerade"):                                unknown,
		"iptables-nft -t nat -A POSTROUTING -o pm0 -j SNAT --to 192.0.2.1": "192.0.2.1",
		"iptables-nft -t nat -A POSTROUTING -s 10.1.0.0/16 -j MASQUERADE":  unknown,
		"ip6tables-nft -t nat -A POSTROUTING -j MASQUERADE":                none,
	} {
		sh(t, rules)
		got := none
		for _, f := range diagnose() {
			got = f.To.String()
			if sh(t, f.Fix); len(diagnose()) > 0 {
				t.Errorf("%s: still found after %s", rules, f.Fix)
			}
		}
		if got != want {
			t.Errorf("%s: translated to %s, want %s", rules, got, want)
		}
		sh(t, "nft flush ruleset")
	}
}
