package router

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// newChecks returns those of a gateway with wan0 and a LAN on eth1.10, and sysctls below net as name=value.
func newChecks(sysctls ...string) hostChecks {
	link := func(name, addr string) hostnet.Interface {
		return hostnet.Interface{Name: name, Up: true, Running: true, Addresses: []hostnet.Address{{Prefix: netip.MustParsePrefix(addr)}}}
	}
	files := fstest.MapFS{}
	for _, s := range sysctls {
		name, value, _ := strings.Cut(s, "=")
		files["net/"+name] = &fstest.MapFile{Data: []byte(value + "\n")}
	}
	facts := hostnet.Facts{
		IPv6:       true,
		Interfaces: []hostnet.Interface{link("wan0", "192.0.2.2/24"), link("eth1.10", "10.1.0.1/24"), link("wan1", "203.0.113.2/24"), {Name: "pm0", Ours: true}},
		Routes:     hostnet.NewRouteTable(hostnet.HostRoute{Prefix: netip.MustParsePrefix("0.0.0.0/0"), Interface: "wan0"}),
	}
	return hostChecks{
		link: "pm0", facts: facts, sysctls: files,
		want: State{Announced: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")}, Routes: []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")}},
		routeTo: func(to, _ netip.Addr) (hostnet.HostRoute, error) {
			for _, i := range facts.Interfaces[:3] {
				if i.Addresses[0].Prefix.Contains(to) {
					return hostnet.HostRoute{Interface: i.Name}, nil
				}
			}
			return hostnet.HostRoute{Interface: "wan0"}, nil
		},
	}
}

func wantCommands(t *testing.T, what string, found []finding.Finding, want ...string) {
	t.Helper()
	var got []string
	for _, f := range found {
		if f.Note {
			f.Command = "note: " + f.Command
		}
		got = append(got, f.Command)
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s: commands %q, want %q", what, got, want)
	}
}

func TestForwardingIsCheckedForEachInterface(t *testing.T) {
	wantCommands(t, "on", newChecks("ipv4/conf/eth1.10/forwarding=109", "ipv4/conf/pm0/forwarding=1", "ipv4/conf/wan0/forwarding=0").forwarding())
	c := newChecks("ipv4/conf/eth1.10/forwarding=0", "ipv4/conf/pm0/forwarding=0")
	wantCommands(t, "off", c.forwarding(), "sysctl -w net.ipv4.conf.eth1/10.forwarding=1 net.ipv4.conf.pm0.forwarding=1")
	c.want.Announced = []netip.Prefix{netip.MustParsePrefix("10.1.0.1/32")}
	wantCommands(t, "only its own address", c.forwarding())

	c = newChecks("ipv6/conf/all/forwarding=0")
	c.facts.Interfaces[1].Addresses[0].Prefix = netip.MustParsePrefix("fd01::1/64")
	c.want.Announced = []netip.Prefix{netip.MustParsePrefix("fd01::/64")}
	wantCommands(t, "IPv6 without force_forwarding", c.forwarding(), "sysctl -w net.ipv6.conf.all.forwarding=1")
}

func TestSecondLinkToTheCoreThatDoesNotForwardIsNamed(t *testing.T) {
	c := newChecks("ipv4/conf/wan0/forwarding=0", "ipv4/conf/wan1/forwarding=0")
	c.want.Site = &site.Model{Self: site.Member{Granted: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}}}
	c.facts.Interfaces[2].Addresses[0].Prefix = netip.MustParsePrefix("10.1.202.2/30")
	wantCommands(t, "no routing daemon", c.transitLinks())
	c.facts.Routes = c.facts.Routes.With(hostnet.HostRoute{Prefix: netip.MustParsePrefix("10.1.7.0/24"), Interface: "eth1.10", Protocol: 186})
	wantCommands(t, "BGP", c.transitLinks(), "note: sysctl -w net.ipv4.conf.wan1.forwarding=1")
}

func TestStrictReversePathFilterCountsOnlyWithAnAsymmetricRoute(t *testing.T) {
	c := newChecks("ipv4/conf/all/rp_filter=1")
	wantCommands(t, "symmetric", c.reversePath())
	c.facts.Routes = c.facts.Routes.With(hostnet.HostRoute{Prefix: netip.MustParsePrefix("0.0.0.0/0"), Interface: "wan1", Metric: 200})
	wantCommands(t, "backup uplink", c.reversePath(), "note: sysctl -w net.ipv4.conf.wan1.rp_filter=2")

	for loose, want := range map[string][]string{"0": {"sysctl -w net.ipv4.conf.eth1/10.rp_filter=2"}, "2": nil} {
		c = newChecks("ipv4/conf/eth1.10/rp_filter=1", "ipv4/conf/all/rp_filter="+loose)
		c.routeTo = func(_, _ netip.Addr) (hostnet.HostRoute, error) { return hostnet.HostRoute{Interface: "wan0"}, nil }
		wantCommands(t, "LAN routed elsewhere, all="+loose, c.reversePath(), want...)
	}
}

func TestConntrackTableIsReportedBeforeItIsFull(t *testing.T) {
	const limit = "netfilter/nf_conntrack_max=65536"
	wantCommands(t, "no conntrack", newChecks().conntrack())
	wantCommands(t, "half", newChecks(limit, "netfilter/nf_conntrack_count=30000").conntrack())
	wantCommands(t, "nearly full", newChecks(limit, "netfilter/nf_conntrack_count=60000").conntrack(), "sysctl -w net.netfilter.nf_conntrack_max=262144")
}

func TestOnlyStaticRoutesForAPartOfTheMeshAreOverrides(t *testing.T) {
	c := newChecks()
	for prefix, protocol := range map[string]int{"10.2.3.0/24": 3, "10.2.4.0/24": hostnet.ProtocolKernel, "10.2.5.1/32": 3, "10.0.0.0/8": 3, "10.3.0.0/24": 3} {
		c.facts.Routes = c.facts.Routes.With(hostnet.HostRoute{Prefix: netip.MustParsePrefix(prefix), Interface: "a;b", Protocol: protocol})
	}
	wantCommands(t, "routes", c.overrides(), "note: ip route del 10.2.3.0/24 dev 'a;b' proto boot")
}
