package reconcile

import (
	"maps"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

// No other gateway has answered, so the mesh has no route, and the tunnel has its own route to site two.
func TestRulesForSitesApplyToAHostTunnel(t *testing.T) {
	const one, two, three, stranger = "10.1.0.5", "10.2.0.5", "10.3.0.5", "10.8.0.2"
	for _, tt := range []struct {
		acl, from, to string
		allowed       bool
	}{
		{"deny from site:one to site:two", one, two, false},
		{"deny from site:one to site:two", one, three, true},
		{"deny from site:one to site:two", three, two, true},
		{"deny from site:one to site:two", stranger, two, false},
		{"deny from site:two to site:one", two, one, false},
		{"deny from site:two to site:three", two, three, false},
		{"deny from any to site:one", one, two, true},
		{"allow from site:one to site:two\ndeny from any to any", one, two, true},
		{"allow from site:one to any\ndeny from any to any", two, one, false},
		{"allow from site:one to any\ndeny from any to any", two, three, false},
		{"deny from any to any", stranger, one, false},
	} {
		f := newFixture(t)
		f.Add(f.CA.Gateway("gw-three", "three", "10.3.0.0/16").Record())
		f.c.attachments = []site.Attachment{{Interface: "vtun2", HostTunnel: &site.HostTunnel{
			Addresses: []netip.Prefix{netip.MustParsePrefix("10.8.0.1/24")},
			Routes:    []site.TunnelRoute{{Prefix: netip.MustParsePrefix("10.2.0.0/16")}},
		}}}
		signed := trust.Policy{Delegation: f.CA.Delegation, Time: time.Now(), By: "gw-one", Text: tt.acl + "\n"}
		if err := f.Policies.Offer(statetest.Must(signed.Sign(f.Self.Mesh, f.CA.Issuing))); err != nil {
			t.Fatal(err)
		}
		f.mustApply(t)
		filter := f.host.got.Filter
		flow := policy.Flow{From: netip.MustParseAddr(tt.from), To: netip.MustParseAddr(tt.to)}
		if allowed := !filter.Denies() || filter.Inside().Match(flow).Allow; allowed != tt.allowed {
			t.Errorf("%+v: allowed is %v", tt, allowed)
		}
	}
}

// The tunnel leads to the router of site three, which may translate its LAN to its tunnel address.
func TestFarEndOfATunnelDoesNotCountAsThisSite(t *testing.T) {
	const lan, near, far, secondLAN = "10.1.0.5", "10.255.0.1", "10.255.0.2", "172.16.0.5"
	const atThree, elsewhere, unknown, unlisted = "198.51.100.3", "198.51.100.9", "", "unlisted"
	const onlyOne = "allow from site:one to any\ndeny from any to any"
	for _, tt := range []struct {
		acl, outer, from, to string
		allowed              bool
	}{
		{onlyOne, atThree, far, lan, false},
		{onlyOne, atThree, far, near, false},
		{onlyOne, atThree, far, "10.2.0.5", false},
		{onlyOne, atThree, secondLAN, lan, false},
		{onlyOne, elsewhere, far, lan, false},
		{onlyOne, atThree, lan, far, true},
		{onlyOne, atThree, near, far, true},
		{"allow from 10.255.0.0/24 to any\ndeny from any to any", atThree, far, lan, true},
		{"allow from site:three to any\ndeny from any to any", atThree, far, lan, false}, // a gateway can claim any endpoint
		{"deny from site:three to site:one", atThree, far, lan, false},
		{"deny from site:three to site:two", atThree, far, "10.2.0.5", false},
		{"deny from site:three to site:one", unknown, far, lan, false},
		{"deny from site:three to site:one", unlisted, far, lan, false},
		{"deny from site:three to any", atThree, near, far, true},
		{"deny from site:three to site:one", elsewhere, far, lan, false},
		{"deny from site:two to site:one", atThree, far, lan, false}, // the router may forward and translate the packets of site two
		{"deny from site:three to site:one", atThree, secondLAN, lan, false},
		{"deny from site:three to site:one", atThree, "10.2.0.5", lan, true},
		{"deny from site:laptops to site:one", atThree, far, lan, true}, // no network has that name
		{"allow from 10.255.0.0/24 to any\ndeny from site:three to any", elsewhere, far, lan, true},
	} {
		f := newFixture(t)
		f.Add(f.CA.Gateway("gw-three", "three", "10.3.0.0/16").Record(func(r *record.Record) {
			r.Endpoints = nil
			if tt.outer != unlisted {
				r.Endpoints = []netip.AddrPort{netip.MustParseAddrPort(atThree + ":17946")}
			}
		}))
		outer, _ := netip.ParseAddr(strings.Replace(tt.outer, unlisted, atThree, 1))
		f.c.attachments = []site.Attachment{{Interface: "vtun3", Local: []netip.Addr{netip.MustParseAddr(near)}, HostTunnel: &site.HostTunnel{
			Addresses: []netip.Prefix{netip.MustParsePrefix(near + "/32")}, Peer: netip.MustParseAddr(far), PointToPoint: true, Outer: outer,
			Routes: []site.TunnelRoute{{Prefix: netip.MustParsePrefix("10.3.0.0/16")}},
		}}}
		signed := trust.Policy{Delegation: f.CA.Delegation, Time: time.Now(), By: "gw-one", Text: tt.acl + "\n"}
		if err := f.Policies.Offer(statetest.Must(signed.Sign(f.Self.Mesh, f.CA.Issuing))); err != nil {
			t.Fatal(err)
		}
		f.mustApply(t)
		flow := policy.Flow{From: netip.MustParseAddr(tt.from), To: netip.MustParseAddr(tt.to)}
		if allowed := f.host.got.Filter.Inside().Match(flow).Allow; allowed != tt.allowed {
			t.Errorf("%+v: allowed is %v", tt, allowed)
		}
	}
}

// The client with the address client may translate the LAN of site three to that address, or to its network without a grant.
func TestClientWithNetworksIsTreatedLikeTheFarEndOfATunnel(t *testing.T) {
	const lan, client, laptop, nextHop, branch, secondLAN = "10.1.0.5", "10.8.0.2", "10.8.0.3", "10.8.0.4", "172.17.0.5", "172.16.0.5"
	list := func(text string) (prefixes []netip.Prefix) {
		for word := range strings.FieldsSeq(text) {
			prefixes = append(prefixes, netip.MustParsePrefix(word))
		}
		return prefixes
	}
	for _, acl := range []string{"deny from site:three to site:one", "allow from site:one to any\ndeny from any to any"} {
		f := newFixture(t)
		f.Add(f.CA.Gateway("gw-three", "three", "10.3.0.0/16").Record())
		f.c.attachments = []site.Attachment{{Interface: "tun0", HostTunnel: &site.HostTunnel{
			Addresses: list("10.8.0.1/24"),
			Routers:   []site.TunnelRouter{{Addresses: list(client + "/32"), Networks: list("10.3.0.0/16 172.17.0.0/24")}},
		}}}
		f.c.cfg.Host = routingHost{f.c.cfg.Host, hostnet.NewRouteTable(
			hostnet.HostRoute{Prefix: list("10.2.0.0/16")[0], Interface: "tun0", NextHop: netip.MustParseAddr(nextHop)},
			hostnet.HostRoute{Prefix: list("10.3.0.0/16")[0], Interface: "tun0", NextHop: netip.MustParseAddr(laptop)}, // the iroute decides
		)}
		signed := trust.Policy{Delegation: f.CA.Delegation, Time: time.Now(), By: "gw-one", Text: acl + "\n"}
		if err := f.Policies.Offer(statetest.Must(signed.Sign(f.Self.Mesh, f.CA.Issuing))); err != nil {
			t.Fatal(err)
		}
		f.mustApply(t)
		for from, allowed := range map[string]bool{client: false, nextHop: false, branch: false, laptop: true, secondLAN: true} {
			flow := policy.Flow{From: netip.MustParseAddr(from), To: netip.MustParseAddr(lan)}
			if got := f.host.got.Filter.Inside().Match(flow).Allow; got != allowed {
				t.Errorf("%q: from %s: allowed is %v", acl, from, got)
			}
		}
		if waits, err := f.c.AwaitCertificates(t.Context()); !waits || err != nil {
			t.Errorf("%q: a new client does not wait for the filter: %v", acl, err)
		}
	}
}

// routingHost is a Host with routes of its own.
type routingHost struct {
	router.Host
	routes hostnet.RouteTable
}

func (h routingHost) Facts() hostnet.Facts { return hostnet.Facts{Routes: h.routes} }

func TestSiteThatAnnouncesNothingIsKnownBehindAHostTunnel(t *testing.T) {
	f := newFixture(t)
	lan := netip.MustParsePrefix("10.3.0.0/24")
	f.Add(f.CA.Gateway("gw-three", "three", "10.3.0.0/16").Record(func(r *record.Record) { r.Routes = nil }))
	f.c.attachments = []site.Attachment{{Interface: "vtun3", HostTunnel: &site.HostTunnel{Routes: []site.TunnelRoute{{Prefix: lan}}}}}
	f.mustApply(t)
	if got := maps.Collect(f.c.HostRouted()); len(got) != 1 || got["three"] != lan {
		t.Errorf("got %v, want %v of site three", got, lan)
	}
}
