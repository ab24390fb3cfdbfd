package names

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestNamesFallBackToTheNextExit(t *testing.T) {
	m := newMesh(t)
	one := m.granted("one", 1)
	two := m.granted("two", 2, "exit")
	three := m.granted("three", 3, "exit")
	one.cfg.ExitNode = "two"
	one.cfg.ExitFallbacks = []string{"three"}
	two.cfg.OfferExit = true
	three.cfg.OfferExit = true
	working := meshtypes.Names{Upstream: newServer(t, "www.example.org. A 198.51.100.7").at}
	one.publish(meshtypes.Names{})
	three.publish(working)
	two.publish(meshtypes.Names{Upstream: closedPort(t)})
	one.want(lan, "www.example.org A", "NOERROR 198.51.100.7")
	one.checkExits(t.Context())
	one.wantFinding("upstream DNS server of exit node two")
	two.publish(working)
	if one.checkExits(t.Context()) {
		t.Error("the warning outlasts the repair")
	}
	if one.Resolves("198.51.100.7") {
		t.Error("an address counts as a name")
	}
}

func TestClientRoutesRevealOnlyThePublicDNS(t *testing.T) {
	networks := []netip.Prefix{netip.MustParsePrefix("10.9.0.0/24"), netip.MustParsePrefix("203.0.113.0/24")}
	query := question{name: "example.org.", qtype: dns.TypeA}.query(true)
	addClientRoutes(query, networks)
	opt := query.IsEdns0()
	opt.Option = append(opt.Option, &dns.EDNS0_LOCAL{Code: optionClientRoute, Data: []byte{1, 2}})
	if got := clientRoutes(query); !slices.Equal(got, networks[:1]) {
		t.Errorf("the query lists %v", got)
	}
	for _, tt := range []struct {
		addr, upstream string
		want           bool
	}{
		{"10.77.0.2", "198.51.100.1:53", true},
		{"10.9.0.2", "198.51.100.1:53", false},
		{"10.77.0.2", "127.0.0.53:53", false},
		{"10.77.0.2", "203.0.113.53:53", false},
	} {
		upstream := []netip.AddrPort{netip.MustParseAddrPort(tt.upstream)}
		if got := isPublished(netip.MustParseAddr(tt.addr), &site.Model{HostNetworks: networks}, upstream); got != tt.want {
			t.Errorf("%s from %s: got %v", tt.addr, tt.upstream, got)
		}
	}
}
