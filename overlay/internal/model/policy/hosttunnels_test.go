package policy

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

func TestEveryRuleFiltersAHostTunnel(t *testing.T) {
	list := func(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }
	m := &site.Model{Attachments: []site.Attachment{
		{HostTunnel: &site.HostTunnel{Addresses: list("10.8.0.1/24")}, Certificates: map[string][]netip.Prefix{"bob": list("10.8.0.3/32")}},
		{Prefixes: list("10.66.0.7/32")},
	}}
	self := Member{Site: "hq", Clients: site.ClientsOf(m.Attachments, nil), HostTunnels: HostTunnelsOf(m)}
	const anna, bob, phone, lan = "10.8.0.2", "10.8.0.3", "10.66.0.7", "192.168.1.2"
	for _, tt := range []struct {
		acl, from, to string
		allowed       bool
	}{
		{"deny from any to any", anna, lan, false},
		{"deny from any to any", lan, anna, false},
		{"deny from any to any", anna, bob, false},
		{"deny from site:hq to 0.0.0.0/0", anna, lan, false},
		{"deny from any to any", phone, lan, false},
		{"deny from any to any", lan, phone, false},
		{"deny from any to any", anna, phone, false},
		{"deny from any to any", phone, anna, false},
		{"deny from cert:hq/bob to any", bob, lan, false},
		{"deny from cert:hq/bob to any", anna, lan, true},
		{"deny from any to 10.8.0.0/24", lan, anna, false},
		{"allow from any to 192.168.1.2\ndeny from 10.8.0.0/24 to any", anna, lan, true},
	} {
		rules, err := Parse("acl", tt.acl)
		if err != nil {
			t.Fatal(err)
		}
		filter := At(self, rules, nil)
		flow := Flow{From: netip.MustParseAddr(tt.from), To: netip.MustParseAddr(tt.to)}
		if got := filter.Inside().Admits(flow); got != tt.allowed {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

func TestScopeOfABuiltInRuleDecidesForAHostTunnel(t *testing.T) {
	subnet := netip.MustParsePrefix("10.8.0.0/24")
	self := Member{HostTunnels: HostTunnels{true, []netip.Prefix{netip.MustParsePrefix("10.66.0.7/32")}}}
	const client, phone, server = "10.8.0.2", "10.66.0.7", "10.8.0.1"
	for _, tt := range []struct {
		rule    Rule
		from    string
		allowed bool
	}{
		{Rule{}, client, false},
		{Rule{OnlyForwarded: true, To: Who{Prefix: subnet}}, client, true},
		{Rule{OnlyForwarded: true, To: Who{Prefix: subnet}}, phone, false},
	} {
		flow := Flow{From: netip.MustParseAddr(tt.from), To: netip.MustParseAddr(server)}
		if got := At(self, []Rule{tt.rule}, nil).Inside().Admits(flow); got != tt.allowed {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}
