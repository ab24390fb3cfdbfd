package uplink

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

const endpoint = "192.0.2.9:17946"

// fakeHost has a default route on each of its interfaces. It is also prober and port.
type fakeHost struct {
	router.Host
	facts    hostnet.Facts
	override map[netip.Addr]hostnet.BypassRoute
}

func (h *fakeHost) Facts() hostnet.Facts                             { return h.facts }
func (h *fakeHost) SetUplinks(to map[netip.Addr]hostnet.BypassRoute) { h.override = to }
func (*fakeHost) ProbeUnreachable(trust.GatewayID)                   {}
func (*fakeHost) Revalidate(trust.GatewayID)                         {}
func (*fakeHost) SetBackupUplink(trust.GatewayID, bool)              {}
func (*fakeHost) LocalPort() uint16                                  { return 17946 }
func (*fakeHost) ResetSources(func(netip.Addr) bool)                 {}
func (*fakeHost) TLSPath(netip.AddrPort) via.Path                    { return via.Path{} }

func newFailover(uplinks ...string) (*Failover, *peerstest.Local, *fakeHost) {
	l, h := peerstest.New(), &fakeHost{Host: statetest.Must(router.Open(router.Config{Virtual: true}))}
	for i, name := range uplinks {
		h.facts.Interfaces = append(h.facts.Interfaces, hostnet.Interface{Name: name, Up: true, Running: true})
		h.facts.Routes = h.facts.Routes.With(hostnet.HostRoute{Prefix: netip.MustParsePrefix("0.0.0.0/0"), Interface: name, Metric: i})
	}
	d := discovery.New(discovery.Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, Host: h, Port: h,
		Revocations: l.Revocations,
	})
	return New(Config{
		Report: l.Report, Registry: l.Registry, Peers: l.Table, Prober: h, Host: h, Discovery: d, Neighbours: hostnet.Facts.Neighbours,
	}), l, h
}

func TestPeerFailsOverToTheBackupUplinkAndBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, l, h := newFailover("wan0", "lte0")
		two := l.Add(l.CA.Gateway("gw-two", "two").Record())
		for _, step := range []struct {
			name  string
			after time.Duration
			alive bool
			want  string // the interface that overrides the preferred one
		}{
			{"the peer answers", 0, true, ""},
			{"it stops", 0, false, "lte0"},
			{"no answer there either", minTrial, false, ""},
			{"the second round", 2 * minTrial, false, "lte0"},
			{"it answers there", time.Second, true, "lte0"},
			{"during the hold", minHold - time.Second, true, "lte0"},
			{"after the hold", time.Second, true, ""},
		} {
			time.Sleep(step.after) // virtual
			l.SetPath(two.ID, endpoint, step.alive)
			f.check(time.Now())
			if got := h.override[netip.MustParseAddrPort(endpoint).Addr()].Interface; got != step.want {
				t.Errorf("%s: uplink %q, want %q", step.name, got, step.want)
			}
		}
	})
}

func TestPeerInsideTheMeshWithoutARouteIsAWarning(t *testing.T) {
	f, l, _ := newFailover()
	two := l.Add(l.CA.Gateway("gw-two", "two", "192.0.2.0/24").Record())
	f.check(time.Now())
	if got := l.Report.Warnings(); len(got) != 1 || !strings.Contains(got[0], "ip route add 192.0.2.9 via ROUTER") {
		t.Errorf("warnings %q", got)
	}
	l.SetPath(two.ID, endpoint, true)
	if f.check(time.Now()); len(l.Report.Warnings()) != 0 {
		t.Errorf("after it answered: %q", l.Report.Warnings())
	}
}

func TestFaultsOfTheOwnUplinksAreNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, l, h := newFailover("wan0", "lte0")
		two := l.Add(l.CA.Gateway("gw-two", "two").Record())
		both := h.facts.Routes
		onlyBackup := hostnet.RouteTable{}.With(hostnet.HostRoute{Prefix: netip.MustParsePrefix("0.0.0.0/0"), Interface: "lte0", Metric: 1})
		for _, step := range []struct {
			name   string
			routes hostnet.RouteTable
			alive  bool
			want   string // the only warning
		}{
			{"both uplinks work", both, true, ""},
			{"the lease ends", onlyBackup, true, "IPv4 runs on the backup uplink lte0, because uplink wan0 has no IPv4 address"},
			{"the backup ends too", hostnet.RouteTable{}, false, "no route to other gateways: uplink wan0 has no IPv4 address"},
			{"both are back", both, true, ""},
			{"the peer is silent", both, false, ""},
			{"it answers through the backup", both, true, "the tunnels to gw-two run on the backup uplink (lte0)"},
		} {
			h.facts.Routes = step.routes
			l.SetPath(two.ID, endpoint, step.alive)
			f.check(time.Now())
			got := l.Report.Warnings()
			if len(got) != min(1, len(step.want)) || !strings.Contains(strings.Join(got, ""), step.want) {
				t.Errorf("%s: warnings %q, want %q", step.name, got, step.want)
			}
		}
	})
}

func TestSilentRouterIsNamedOnlyIfNoPeerAnswersThroughIt(t *testing.T) {
	router := netip.MustParseAddr("203.0.113.1")
	facts := hostnet.Facts{Interfaces: []hostnet.Interface{{Name: "wan0", Up: true, Running: true}}}
	facts.Routes = facts.Routes.With(hostnet.HostRoute{Prefix: netip.MustParsePrefix("0.0.0.0/0"), Interface: "wan0", NextHop: router})
	silent := contact{validated: netip.MustParseAddr("192.0.2.9")}
	answering := contact{validated: netip.MustParseAddr("192.0.2.10"), alive: true}
	for name, c := range map[string]struct {
		peers  []contact
		failed bool
		want   int
	}{
		"silent router":    {[]contact{silent}, true, 1},
		"silent peer":      {[]contact{silent}, false, 0},
		"outdated failure": {[]contact{silent, answering}, true, 0},
	} {
		var h history
		cache := func() ([]hostnet.Neighbour, error) {
			return []hostnet.Neighbour{{Addr: router, Interface: "wan0", Failed: c.failed}}, nil
		}
		if got := h.faults(facts, c.peers, cache); len(got) != 0 {
			t.Errorf("%s: after one reading: %v", name, got)
		}
		if got := h.faults(facts, c.peers, cache); len(got) != c.want {
			t.Errorf("%s: %v, want %d findings", name, got, c.want)
		}
	}
}
