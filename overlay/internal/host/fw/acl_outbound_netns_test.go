//go:build integration && linux

package fw

import (
	"errors"
	"net/netip"
	"os"
	"regexp"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestOutboundRulesAndTheDestinationInternet(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	lan.sh(t, "ip addr add 203.0.113.2/32 dev e0")
	sh(t, "ip route add 203.0.113.2 dev lan0")
	rules, err := policy.Parse("acl", `outbound allow from 10.200.7.2 to org:uni tcp 80
		outbound deny from any to any
		allow from org:uni to internet
		allow from any to any icmp # for NDP
		deny from any to any`)
	if err != nil {
		t.Fatal(err)
	}
	p := netip.MustParsePrefix
	filter := policy.At(policy.Member{Organisation: "lab", NotInternet: site.Private}, rules, []policy.Member{
		{Organisation: "uni", Site: "far", Prefixes: []netip.Prefix{p("192.168.20.0/24")}},
		{Organisation: "lab", Site: "own", Prefixes: []netip.Prefix{p("fd20::/64")}},
	})
	seen := &observer{hits: make(map[int]uint64)}
	filter.Observer = seen
	f := mustOpen(t, "pm0")
	mustApply(t, f, Desired{Policy: filter, Map: meshtypes.PrefixMap{{LAN: p("192.168.10.0/24"), Mesh: p("10.200.7.0/24")}}})
	check := func(from, to *peer, address string, allowed bool) {
		t.Helper()
		if _, _, err := connect(t, from, to, address); (err == nil) != allowed {
			t.Errorf("%s: %v, want allowed %v", address, err, allowed)
		}
	}
	check(lan, far, "192.168.20.2:80", true) // the rules see the mapped source
	check(lan, far, "192.168.20.2:81", false)
	check(lan, far, "[fd20::2]:81", true)
	check(far, lan, "203.0.113.2:22", true) // the replies meet no outbound rule
	check(far, new(peer), "192.168.20.1:22", false)
	if err := f.CountHits(); err != nil || seen.hits[1] != 1 || seen.hits[2] == 0 || seen.hits[3] != 1 {
		t.Errorf("hits %v, %v", seen.hits, err)
	}
	sh(t, "nft flush ruleset")
	check(new(peer), far, "192.168.20.2:82", false)
}

func TestRecipeLogsEachAllowedFlowOnce(t *testing.T) {
	if !isolated(t) {
		return
	}
	page, err := os.ReadFile("../../../../docs/policy.md")
	recipe := regexp.MustCompile(`(?s)table inet flowlog .*?\n    }`).Find(page)
	if recipe == nil {
		t.Fatalf("the guide has no recipe: %v", err)
	}
	lan, far := newWorld(t)
	mustApply(t, mustOpen(t, "pm0"), Desired{Policy: mustFilter(t, "allow from any to any icmp # for NDP\nallow from any to any tcp 22\ndeny from any to any")})
	sh(t, "nft -f - <<'END'\n"+string(recipe)+"\nEND")
	for _, address := range []string{"192.168.10.2:22", "[fd10::2]:22", "192.168.10.2:23"} {
		_, _, _ = connect(t, far, lan, address) // the counter has the result
	}
	sh(t, "nft list table inet flowlog | grep 'packets 2 .* log '")
}

// A flow may follow the default route until the mesh has a route for its destination.
func TestOutboundRulesStopAFlowThatBeganOnAnotherRoute(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	remote := policy.Member{Organisation: "uni", Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")}}
	rules := []policy.Rule{{Outbound: true, Protocol: policy.UDP, Low: 53, High: 53}}
	mustApply(t, mustOpen(t, "pm0"), Desired{Policy: policy.At(policy.Member{Organisation: "lab"}, rules, []policy.Member{remote})})
	sh(t, "ip tuntap add wan0 mode tun && ip link set wan0 up && ip route add 192.168.20.2 dev wan0")
	denied := mustDialUDP(t, new(peer), "192.168.10.1:5000", "192.168.20.2:53")
	if _, err := denied.Write([]byte{1}); err != nil {
		t.Fatal(err)
	}
	sh(t, "ip link del wan0")
	if _, err := denied.Write([]byte{1}); !errors.Is(err, os.ErrPermission) {
		t.Errorf("the denied flow enters the mesh: %v", err)
	}
	client := mustDialUDP(t, lan, "192.168.10.2:5000", "192.168.20.2:54")
	server := mustDialUDP(t, far, "192.168.20.2:54", "192.168.10.2:5000")
	for range 2 {
		if !passes(client, server, testwait.Deadline) {
			t.Error("an allowed flow without replies does not pass")
		}
	}
}
