//go:build integration && linux

package fw

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// observer has the hits by line, and the line that has denied each flow.
type observer struct {
	hits   map[int]uint64
	denied sync.Map
}

func (o *observer) Hit(r policy.Rule, packets uint64)   { o.hits[r.Line] += packets }
func (o *observer) Denied(c policy.Flow, r policy.Rule) { o.denied.Store(c, r.Line) }

func TestACLAppliesToAttachedPeersAndCountsEachLine(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	phone, gateway := newPeer(t, "wg0"), new(peer)
	sh(t, "ip addr add 10.66.0.1/24 dev wg0; echo 1 > /proc/sys/net/ipv4/conf/wg0/forwarding")
	phone.sh(t, "ip addr add 10.66.0.7/24 dev e0; ip route add default via 10.66.0.1")
	f, err := Open(Config{Link: "pm0", LogDrops: true})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	go func() { _ = f.WatchDrops(ctx, func() {}) }() // it fails when ctx ends
	p, seen := netip.MustParsePrefix, &observer{hits: make(map[int]uint64)}
	d := Desired{
		Attached: []Attached{{Link: "wg0", MTU: 1400}}, OtherSites: []netip.Prefix{p("192.168.20.0/24")},
		Map: meshtypes.PrefixMap{{LAN: p("192.168.10.0/24"), Mesh: p("10.200.7.0/24")}},
		Policy: mustFilter(t, `allow from 10.66.0.7 to 10.200.7.2 tcp 443
			allow from 192.168.0.0/16 to 10.66.0.7 tcp 23
			allow from 10.200.7.2 to 10.66.0.7 tcp 80
			allow from site:here to any tcp 81
			allow from site:far to any tcp 82
			allow from site:gone to any tcp 82-83
			deny from any to any`),
	}
	d.Policy.Observer = seen
	mustApply(t, f, d)
	for _, tt := range []struct {
		from, to *peer
		address  string
		allowed  bool
	}{
		{phone, lan, "192.168.10.2:443", true},
		{phone, lan, "192.168.10.2:22", false},
		{phone, gateway, "10.66.0.1:22", false},
		{phone, gateway, "10.66.0.1:81", true},
		{phone, far, "192.168.20.2:22", true}, // the other site decides
		{lan, phone, "10.66.0.7:80", true},
		{lan, phone, "10.66.0.7:23", false}, // the rules see its address in the mesh
		{gateway, phone, "10.66.0.7:22", false},
		{gateway, phone, "10.66.0.7:81", true},
		{far, phone, "10.66.0.7:82", true},
		{far, phone, "10.66.0.7:83", false},
		{far, phone, "10.66.0.7:81", false},
		{lan, gateway, "192.168.10.1:22", true},
	} {
		if _, _, err := connect(t, tt.from, tt.to, tt.address); (err == nil) != tt.allowed {
			t.Errorf("%+v: %v", tt, err)
		}
	}
	d.MTU = 1400 // replaces the table
	if mustApply(t, f, d); f.CountHits() != nil || seen.hits[7] < 6 {
		t.Errorf("hits %v, want 6 or more for the last line", seen.hits)
	}
	if delete(seen.hits, 7); !maps.Equal(seen.hits, map[int]uint64{1: 1, 3: 1, 4: 2, 5: 1}) {
		t.Errorf("hits %v", seen.hits)
	}
	testwait.True(t, "the report of a denial", func() bool {
		line, _ := seen.denied.Load(policy.Flow{From: netip.MustParseAddr("10.66.0.7"), To: netip.MustParseAddr("10.200.7.2"), Protocol: policy.TCP, Port: 22})
		return line == 7
	})
}

func TestHostTunnelGainsNothingFromTheGateway(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	client := newPeer(t, "tun0")
	sh(t, "ip addr add 10.8.0.1/24 dev tun0; echo 1 > /proc/sys/net/ipv4/conf/tun0/forwarding")
	client.sh(t, "ip addr add 10.8.0.2/24 dev e0; ip route add default via 10.8.0.1")
	f, err := Open(Config{Link: "pm0"})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	announced := []netip.Prefix{netip.MustParsePrefix("192.168.10.0/24"), netip.MustParsePrefix("10.0.0.0/8")}
	for _, tt := range []struct {
		host      HostTunnel
		lan, mesh bool
	}{
		{HostTunnel{Enabled: true, Isolated: true, Forwards4: true}, true, false},
		{HostTunnel{Enabled: true, Isolated: true}, false, false},
		{HostTunnel{Enabled: true, Forwards4: true}, true, true},
	} {
		mustApply(t, f, Desired{Restrict: true, Prefixes: announced, Attached: []Attached{{Link: "tun0", MTU: 1500, Host: tt.host}}})
		expect := func(from, to *peer, address string, allowed bool) {
			if _, _, err := connect(t, from, to, address); (err == nil) != allowed {
				t.Errorf("%+v, to %s: %v", tt.host, address, err)
			}
		}
		expect(client, lan, "192.168.10.2:22", tt.lan)
		expect(client, far, "192.168.20.2:22", tt.mesh)
		expect(far, client, "10.8.0.2:22", tt.mesh)
	}
}

func TestACLAppliesToOtherSitesBehindHostTunnels(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, _ := newWorld(t)
	behind := func(n string) *peer {
		p := newPeer(t, "vtun"+n)
		sh(t, "ip addr add 10."+n+".0.1/24 dev vtun"+n+"; echo 1 > /proc/sys/net/ipv4/conf/vtun"+n+"/forwarding")
		p.sh(t, "ip addr add 10."+n+".0.2/24 dev e0; ip route add default via 10."+n+".0.1")
		return p
	}
	two, three, stranger := behind("2"), behind("3"), behind("4")
	f, err := Open(Config{Link: "pm0"})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	rules, err := policy.Parse("acl", `allow from site:two to site:here tcp 80
		allow from site:here to site:two tcp 81
		allow from site:two to site:three tcp 82
		allow from site:here to site:here tcp 83
		deny from any to any`)
	if err != nil {
		t.Fatal(err)
	}
	list := func(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }
	others := []policy.Member{{Site: "two", Prefixes: list("10.2.0.0/24")}, {Site: "three", Prefixes: list("10.3.0.0/24")}}
	model := &site.Model{Attachments: []site.Attachment{{HostTunnel: &site.HostTunnel{Addresses: list("10.4.0.1/24")}}}}
	self := policy.Member{Site: "here", HostTunnels: policy.HostTunnelsOf(model, others, nil)}
	routed := slices.Concat(others[0].Prefixes, others[1].Prefixes)
	d := Desired{Prefixes: list("192.168.10.0/24"), OtherSites: routed, Remote: routed, Policy: policy.At(self, rules, others)}
	d.Policy.BesideMesh = policy.BesideMeshAt(self, rules, rules)
	for _, link := range []string{"vtun2", "vtun3", "vtun4"} {
		host := HostTunnel{Enabled: true, Isolated: link != "vtun2", Forwards4: true}
		d.Attached = append(d.Attached, Attached{Link: link, MTU: 1500, Host: host})
	}
	mustApply(t, f, d)
	for _, tt := range []struct {
		from, to *peer
		address  string
		allowed  bool
	}{
		{two, lan, "192.168.10.2:80", true},
		{two, lan, "192.168.10.2:83", false},
		{three, lan, "192.168.10.2:80", false},
		{lan, two, "10.2.0.2:81", true},
		{lan, two, "10.2.0.2:83", false},
		{two, three, "10.3.0.2:82", true},
		{two, three, "10.3.0.2:80", false}, // transit from a tunnel with prefixes
		{three, two, "10.2.0.2:81", false},
		{stranger, lan, "192.168.10.2:83", true}, // an address of no member counts as this site
		{stranger, two, "10.2.0.2:81", true},
		{two, stranger, "10.4.0.2:83", false},
	} {
		if _, _, err := connect(t, tt.from, tt.to, tt.address); (err == nil) != tt.allowed {
			t.Errorf("%+v: %v", tt, err)
		}
	}
}

func TestGatewayFiltersItsClientsTowardsOtherSites(t *testing.T) {
	if !isolated(t) {
		return
	}
	_, far := newWorld(t)
	client := newPeer(t, "tun0")
	sh(t, "ip addr add 10.8.0.1/24 dev tun0; echo 1 > /proc/sys/net/ipv4/conf/tun0/forwarding")
	client.sh(t, "ip addr add 10.8.0.2/24 dev e0; ip route add default via 10.8.0.1")
	f, err := Open(Config{Link: "pm0"})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	rules, err := policy.Parse("acl", "allow from cert:here/anna to site:far\ndeny from site:here to site:far")
	if err != nil {
		t.Fatal(err)
	}
	address := netip.MustParsePrefix("10.8.0.2/32")
	peers := []policy.Member{{Site: "far", Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")}}}
	for _, name := range []string{"anna", "bob"} {
		self := policy.Member{Site: "here", Clients: []record.Client{{Name: record.HashName(name), Prefix: address}}}
		d := Desired{Attached: []Attached{{Link: "tun0", MTU: 1500}}, OtherSites: peers[0].Prefixes, Policy: policy.At(self, rules, peers)}
		d.Policy.FromClients = policy.ClientsAt(self, []netip.Prefix{address}, rules, peers)
		mustApply(t, f, d)
		if _, _, err := connect(t, client, far, "192.168.20.2:22"); (err == nil) != (name == "anna") {
			t.Errorf("from %s: %v", name, err)
		}
		if _, _, err := connect(t, far, client, "10.8.0.2:22"); err != nil {
			t.Errorf("to %s: %v", name, err)
		}
	}
}

func TestLANGainsOnlyTheMeshFromTheForwardingOfTheGateway(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, far := newWorld(t)
	outside := newPeer(t, "wan7")
	sh(t, "ip addr add 10.4.0.1/24 dev wan7; echo 1 > /proc/sys/net/ipv4/conf/wan7/forwarding")
	outside.sh(t, "ip addr add 10.4.0.2/24 dev e0; ip route add default via 10.4.0.1")
	f, err := Open(Config{Link: "pm0"})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, meshOnly := range [][]string{nil, {"lan0"}} {
		mustApply(t, f, Desired{
			Restrict: true, Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.0/24")}, MeshOnly4: meshOnly,
			Attached: []Attached{{Link: "tun0", MTU: 1500, Host: HostTunnel{Enabled: true, Isolated: true}}},
		})
		if _, _, err := connect(t, lan, outside, "10.4.0.2:22"); (err == nil) != (meshOnly == nil) {
			t.Errorf("%v, to the uplink: %v", meshOnly, err)
		}
		if _, _, err := connect(t, lan, far, "192.168.20.2:22"); err != nil {
			t.Errorf("%v, to the mesh: %v", meshOnly, err)
		}
	}
}
