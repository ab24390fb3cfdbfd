//go:build integration && linux

package fw

import (
	"net/netip"
	"testing"
)

func TestBlockedPortIsNamedOnlyWhenThatIsCertain(t *testing.T) {
	if !isolated(t) {
		return
	}
	input := func(rules string) string {
		return "nft 'table inet f { chain c { type filter hook input priority 0; policy drop; iifname lo accept; ct state established accept; " + rules + "; }; }'"
	}
	const ufw = `iptables-nft -P INPUT DROP; iptables-nft -N ufw-not-local; iptables-nft -N ufw-user-input
		iptables-nft -A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN; iptables-nft -A ufw-not-local -j DROP
		iptables-nft -A INPUT -p udp --sport 67 --dport 68 -j ACCEPT; iptables-nft -A INPUT -j ufw-not-local; iptables-nft -A INPUT -j ufw-user-input;`
	for rules, want := range map[string]string{
		input("tcp dport 17946 accept; udp dport 53 accept"):                  "nft 'insert rule inet f c udp dport 17946 accept'",
		input("udp dport 17946 accept"):                                       "",
		input("udp dport { 53, 17946 } accept"):                               "",
		input("udp dport 17000-18000 accept"):                                 "",
		input("ip saddr 198.51.100.0/24 accept"):                              "",
		input("iifname wan0 accept"):                                          "",
		"iptables-nft -A OUTPUT -p udp -j REJECT":                             "iptables -I OUTPUT -p udp --sport 17946 -j ACCEPT",
		"ip6tables-nft -P INPUT DROP":                                         "", // the uplink has no IPv6
		ufw:                                                                   "ufw prepend allow 17946/udp",
		ufw + "iptables-nft -A ufw-user-input -p udp --dport 17946 -j ACCEPT": "",
	} {
		sh(t, rules)
		found, err := DiagnosePort("pm0", Port{Number: 17946, Sends: true}, []Uplink{{Name: "wan0", Index: 9, Addr: netip.MustParseAddr("192.0.2.1")}})
		if err != nil || len(found) != min(1, len(want)) || want != "" && found[0].Fix != want {
			t.Errorf("%s:\nfound %v, %v; want %q", rules, found, err, want)
		}
		sh(t, "nft flush ruleset")
	}
}

func TestRuleAgainstOneSenderIsNamedOnlyForThatSender(t *testing.T) {
	if !isolated(t) {
		return
	}
	sh(t, "iptables-nft -A INPUT -s 198.51.100.7 -j REJECT")
	uplinks := []Uplink{{Name: "wan0", Index: 9, Addr: netip.MustParseAddr("192.0.2.1")}}
	for from, want := range map[string]int{"198.51.100.7": 1, "198.51.100.8": 0, "2001:db8::7": 0} {
		if found, err := DiagnosePort("pm0", Port{Number: 17946, From: netip.MustParseAddr(from)}, uplinks); err != nil || len(found) != want {
			t.Errorf("%s: found %v, %v", from, found, err)
		}
	}
}
