//go:build integration && linux

package fw

import (
	"net/netip"
	"testing"
)

func TestRuleThatDropsOneFlowIsNamed(t *testing.T) {
	if !isolated(t) {
		return
	}
	forward := func(rules string) string {
		return "nft 'table inet f { chain c { type filter hook forward priority 0; " + rules + "; }; }'"
	}
	for _, tt := range []struct {
		rules     string
		ssh, ping bool // is dropped
	}{
		{forward("tcp dport 22 drop"), true, false},
		{forward("tcp dport { 23, 80 } drop; udp dport 22 drop"), false, false},
		{forward("ip protocol icmp drop"), false, true},
		{forward("iifname pm0 oifname lan0 ip saddr 10.1.0.0/16 reject"), true, true},
		{forward("ip daddr 10.2.0.8 drop; iifname lan0 drop"), false, false},
		{forward("tcp sport 1024 accept; tcp dport 22 drop"), false, false}, // the source port is not known
		{forward("policy drop; tcp dport 22 accept"), false, true},
		{"iptables-nft -A FORWARD -p tcp --dport 20:25 -m conntrack --ctstate NEW -d 10.2.0.8 -j DROP", false, false},
		{"iptables-nft -A FORWARD -p tcp --dport 22 -j REJECT", true, false},
		{"ip6tables-nft -P FORWARD DROP", false, false},
	} {
		sh(t, tt.rules)
		for port, want := range map[uint16]bool{22: tt.ssh, 0: tt.ping} {
			found, err := DiagnoseFlow("pm0", Flow{In: "pm0", Out: "lan0", From: netip.MustParseAddr("10.1.0.1"), To: netip.MustParseAddr("10.2.0.9"), Port: port})
			if err != nil || (len(found) > 0) != want {
				t.Errorf("%s: port %d: found %v, %v; want dropped: %v", tt.rules, port, found, err, want)
			}
		}
		sh(t, "nft flush ruleset")
	}
}
