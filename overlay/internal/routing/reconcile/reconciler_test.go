package reconcile

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce/announcetest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// failingHost records the state that it is given and returns err.
type failingHost struct {
	router.Host
	got       router.State
	err       error
	installed func(router.State) // is called by Prepare and Apply; may be nil
}

func (h *failingHost) Prepare(want router.State) error {
	if h.installed != nil {
		h.installed(want)
	}
	return h.Unenforced()
}

func (h *failingHost) Apply(_ context.Context, want router.State) error {
	_ = h.Prepare(want) // err is the result
	h.got = want
	return h.err
}

// stub is prober, port and listener.
type stub struct{ applied atomic.Bool }

func (*stub) Watch([]trust.GatewayID)                {}
func (*stub) WatchWhileBusy([]trust.GatewayID)       {}
func (*stub) LocalPort() uint16                      { return 17946 }
func (*stub) ResetSources(func(netip.Addr) bool)     {}
func (*stub) TLSPath(netip.AddrPort) via.Path        { return via.Path{} }
func (*stub) Path(trust.GatewayID) (path.Path, bool) { return path.Path{}, false }
func (s *stub) Applied(engine.Desired)               { s.applied.Store(true) }

// fixture is a gateway that knows one peer and has not reached it.
type fixture struct {
	*peerstest.Local
	c    *Reconciler
	two  *record.Record
	host *failingHost
	stub *stub
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Local: peerstest.New(), stub: new(stub), host: &failingHost{Host: statetest.Must(router.Open(router.Config{Virtual: true}))}}
	f.two = f.Add(f.CA.Gateway("gw-two", "two", "10.2.0.0/16").Record(func(r *record.Record) {
		r.Routes, r.Capabilities = []meshtypes.Route{{Prefix: netip.MustParsePrefix("10.2.0.0/16")}}, record.CarriesData
	}))
	device, lans := statetest.Must(wgdev.Open(wgdev.Config{Kind: meshtypes.DeviceNone, MTU: 1420})), new(router.LANs)
	t.Cleanup(func() { _ = device.Close() })
	f.c = New(Config{
		Self: f.Self, Report: f.Report, Registry: f.Registry, Peers: f.Table, Prober: f.stub, Host: f.host, LANs: lans, Device: device,
		Revocations: f.Revocations, Policies: f.Policies,
		Discovery: discovery.New(discovery.Config{Self: f.Self, Host: f.host, Port: f.stub}),
		Publisher: announcetest.New(f.Local, lans, nil), Listener: f.stub, MTU: 1420,
	})
	return f
}

func (f *fixture) mustApply(t *testing.T) {
	t.Helper()
	if err := f.c.apply(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestOnlyAValidatedPeerIsConfigured(t *testing.T) {
	f, prefix := newFixture(t), netip.MustParsePrefix("10.2.0.0/16")
	f.mustApply(t)
	if f.c.HasPeer(f.two.ID) || len(f.c.cfg.Device.Peers()) != 0 || len(f.host.got.Routes) != 0 {
		t.Errorf("before it answered: device has %v, host %v", f.c.cfg.Device.Peers(), f.host.got.Routes)
	}
	events := f.Report.Watch(t.Context())
	f.SetPath(f.two.ID, "192.0.2.9:17946", true)
	f.Table.KeyValidated(f.two.ID, f.two.WireGuard)
	f.mustApply(t)
	if got := f.c.Routes(); !f.c.HasPeer(f.two.ID) || len(got) != 1 || got[0] != prefix {
		t.Errorf("after it answered: routes %v, want %v", got, prefix)
	}
	if id, ok := f.c.PeerFor(netip.MustParseAddr("10.2.3.4")); !ok || id != f.two.ID {
		t.Errorf("an address in its prefix belongs to %v, %v", id, ok)
	}
	seen := make(map[meshtypes.EventKind]int)
	for len(events) > 0 {
		seen[(<-events).Kind]++
	}
	if seen[meshtypes.EventRouteAdded] != 1 {
		t.Errorf("events %v, want one of a new route", seen)
	}

	f.c.SetImports([]meshtypes.Import{{Prefix: netip.MustParsePrefix("192.168.0.0/16")}})
	f.mustApply(t)
	if got := f.c.Routes(); len(got) != 0 {
		t.Errorf("routes that the operator does not accept: %v", got)
	}
	if _, ok := f.c.PeerFor(netip.MustParseAddr("10.2.3.4")); ok {
		t.Error("the lookup uses the state before")
	}
}

// The reply to a packet from the new prefix would follow the default route.
func TestNewPrefixIsUnreachableBeforeTheDeviceAcceptsItsPackets(t *testing.T) {
	f, held := newFixture(t), false
	f.host.installed = func(s router.State) {
		held = held || slices.Contains(s.Held(), netip.MustParsePrefix("10.2.0.0/16")) && len(f.c.cfg.Device.Peers()) == 0
	}
	f.SetPath(f.two.ID, "192.0.2.9:17946", true)
	f.Table.KeyValidated(f.two.ID, f.two.WireGuard)
	if f.mustApply(t); !held || !f.c.HasPeer(f.two.ID) {
		t.Errorf("unreachable first: %v, peer configured: %v", held, f.c.HasPeer(f.two.ID))
	}
}

func TestLossOfAnUnusedPathIsDeferredUntilTheFirstPacket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		go func() { _ = f.c.Run(t.Context()) }() // ends with the test, without an error
		after := func(what string, wait time.Duration, want bool) {
			t.Helper()
			time.Sleep(wait) // virtual
			if got := f.stub.applied.Swap(false); got != want {
				t.Errorf("%s: applied %v, want %v", what, got, want)
			}
		}
		fails := func(trigger func()) {
			f.SetPath(f.two.ID, "192.0.2.9:17946", true)
			f.c.Trigger()
			after("it answers", time.Second, true)
			f.SetPath(f.two.ID, "192.0.2.9:17946", false)
			trigger()
		}
		fails(f.c.Trigger)
		after("a used path", 2*loop.Debounce, true)
		fails(f.c.TriggerLater)
		after("an unused path", deferral(f.Registry.Len())-loop.Debounce, false)
		after("a while later", 3*loop.Debounce, true)
		fails(f.c.TriggerLater)
		after("before a packet", loop.Debounce, false)
		f.c.PeerUsed(f.two.ID)
		after("after a packet", 2*loop.Debounce, true)
		f.c.PeerUsed(f.two.ID)
		after("after another one", maxDeferral+time.Second, false)
	})
}

func TestHostErrorIsReturnedAndTheDeviceStateKept(t *testing.T) {
	f := newFixture(t)
	before := f.c.applied.Load()
	f.host.err = errors.New("no space")
	if err := f.c.apply(t.Context()); !errors.Is(err, f.host.err) {
		t.Errorf("got %v, want %v", err, f.host.err)
	}
	if f.c.applied.Load() == before {
		t.Error("the state of the device was not stored")
	}
	f.host.err = nil
	if err := f.c.ApplyFirst(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestOwnerIsTheLongestMatchOrThisGateway(t *testing.T) {
	f, prefix := newFixture(t), netip.MustParsePrefix
	wide, narrow, none := trust.GatewayID{1}, trust.GatewayID{2}, trust.GatewayID{}
	f.c.applied.Store(&applied{desired: engine.Desired{Peers: []engine.Peer{
		{ID: wide, Allowed: []netip.Prefix{prefix("10.2.0.0/16"), prefix("fd02::/64")}},
		{ID: narrow, Allowed: []netip.Prefix{prefix("10.2.0.9/32"), prefix("10.1.0.9/32"), prefix("fd02::/64")}},
	}}})
	for text, want := range map[string]trust.GatewayID{
		"10.2.0.8": wide, "10.2.0.9": narrow, "fd02::1": wide, "10.1.0.9": narrow, "10.1.0.8": f.Self.ID, f.Self.Overlay.String(): f.Self.ID,
		"10.3.0.1": none, "::ffff:10.2.0.8": none, "fd02::1%eth0": none, "no address": none,
	} {
		addr, _ := netip.ParseAddr(text)
		if got, ok := f.c.Owner(addr); ok != (want != none) || ok && got != want {
			t.Errorf("%s: got %v, %v, want %v", text, got, ok, want)
		}
	}
}

func TestLANRoutesNeedAManagedHost(t *testing.T) {
	f := newFixture(t)
	routes := []hostnet.LANRoute{{Prefix: netip.MustParsePrefix("10.1.1.0/24"), Via: netip.MustParseAddr("10.1.0.9")}}
	if err := f.c.SetLANRoutes(routes); !errors.Is(err, router.ErrUnsupported) || len(f.c.LANRoutes()) != 0 {
		t.Errorf("got %v and routes %v", err, f.c.LANRoutes())
	}
}

func TestPeersOfTheLastRunAreAdoptedAndTheyExpire(t *testing.T) {
	a := adoptSessions(map[trust.ExchangeKey]wgdev.PeerStats{{1}: {LastHandshake: time.Now().Add(-time.Minute)}, {2}: {}})
	if !a.has(trust.ExchangeKey{1}) || !a.has(trust.ExchangeKey{2}) || a.has(trust.ExchangeKey{4}) {
		t.Errorf("got %v, want the first two", a.keys)
	}
	a.until = time.Now()
	if a.has(trust.ExchangeKey{1}) {
		t.Error("the adoption does not expire")
	}
	if new(adoptedSessions).has(trust.ExchangeKey{1}) {
		t.Error("the zero value has a session")
	}
}

func TestHostIsToldWhenCertificatesExpire(t *testing.T) {
	f, prefix, end := newFixture(t), netip.MustParsePrefix("10.3.0.0/16"), time.Now().Add(time.Hour).Truncate(time.Second)
	three := f.CA.Gateway("gw-three", "three", prefix.String())
	three.Renew(func(c *trust.Certificate) { c.NotAfter = end })
	r := f.Add(three.Record(func(r *record.Record) {
		r.Routes, r.Capabilities = []meshtypes.Route{{Prefix: prefix}}, record.CarriesData
	}))
	f.SetPath(r.ID, "192.0.2.9:17946", true)
	f.Table.KeyValidated(r.ID, r.WireGuard)
	f.mustApply(t)
	got := f.host.got.Expiries()
	if len(got) != 2 || !got[0].At.Equal(f.Self.Certificate().NotAfter.Add(trust.Tolerance)) || got[0].Prefixes[0].Bits() != 0 ||
		!got[1].At.Equal(end.Add(trust.Tolerance)) || !slices.Contains(got[1].Prefixes, prefix) {
		t.Errorf("got %v, want everything with this gateway's certificate and %v with that of its owner", got, prefix)
	}
}

func TestGatewaysOfASiteThatDifferAreAFinding(t *testing.T) {
	f := newFixture(t)
	standby := f.CA.Gateway("gw-standby", f.Self.Certificate().Site, f.Self.Granted()[0].String())
	standby.Renew(func(c *trust.Certificate) { c.Exit, c.Domains = true, []string{"corp.example"} })
	r := f.Add(standby.Record(func(r *record.Record) { r.Capabilities = record.CarriesData | record.ExitsIPv4 }))
	f.SetPath(r.ID, "192.0.2.10:17946", true)
	f.Table.KeyValidated(r.ID, r.WireGuard)
	f.c.cfg.ExitNodes = []string{"two"}
	f.mustApply(t)
	got := fmt.Sprint(f.Report.Findings())
	for _, want := range []string{"set here, and not set at gw-standby", "nothing here, and IPv4 at gw-standby", "[] here, and [corp.example] at gw-standby"} {
		if !strings.Contains(got, want) {
			t.Errorf("findings %s, want %q", got, want)
		}
	}
}

func TestUnavailableExitIsNoWarningDuringTheStart(t *testing.T) {
	f := newFixture(t)
	f.c.cfg.ExitNodes = []string{"two"}
	for _, warns := range []bool{false, true} {
		f.mustApply(t)
		if got := slices.ContainsFunc(f.Report.Findings(),
			func(f finding.Finding) bool { return f.Check == check.Exit && !f.Note }); got != warns {
			t.Errorf("findings %v, want a warning: %t", f.Report.Findings(), warns)
		}
		f.c.started = f.c.started.Add(-adoptionTime)
	}
}

// Neither the old state nor the new state admits the peer's prefix: one has a deny rule, and the other lacks the import.
func TestDeviceNeverHasAPrefixUnderTheRulesOfAStateWithoutIt(t *testing.T) {
	f, prefix := newFixture(t), netip.MustParsePrefix("10.2.0.0/16")
	f.SetPath(f.two.ID, "192.0.2.9:17946", true)
	f.Table.KeyValidated(f.two.ID, f.two.WireGuard)
	device := &observedDevice{Device: f.c.cfg.Device, prefix: prefix}
	f.c.cfg.Device = device
	denies := false
	device.changed = func() {
		if device.has && !denies {
			t.Error("the device has the prefix, and the host has no deny rule")
		}
	}
	f.host.installed = func(s router.State) {
		denies = s.Filter.Denies()
		device.changed()
	}
	for _, imported := range []bool{true, false, true, false} {
		rules, imports := []policy.Rule{{}}, []meshtypes.Import(nil)
		if !imported {
			rules, imports = nil, []meshtypes.Import{{Prefix: netip.MustParsePrefix("192.168.0.0/16")}}
		}
		f.Policies.SetLocal(rules, false)
		f.c.SetImports(imports)
		if f.mustApply(t); device.has != imported {
			t.Fatalf("imported is %v, and the device has the prefix: %v", imported, device.has)
		}
	}
}

// observedDevice follows one prefix.
type observedDevice struct {
	wgdev.Device
	prefix  netip.Prefix
	has     bool
	changed func()
}

func (d *observedDevice) Apply(ctx context.Context, changes engine.Changes) error {
	for _, c := range changes {
		if c.Prefix == d.prefix {
			d.has = c.Op == engine.AddPrefix
			d.changed()
		}
	}
	return d.Device.Apply(ctx, changes)
}

func TestPolicyIsPublishedWhileASlowPassInstallsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		publisher := f.c.cfg.Publisher
		go func() { _ = publisher.Run(t.Context()) }() // ends with the test, without an error
		f.mustApply(t)
		time.Sleep(time.Minute) // virtual

		offer := func(text string) {
			signed := trust.Policy{Delegation: f.CA.Delegation, Time: time.Now(), By: "gw-two", Text: text}
			if err := f.Policies.Offer(statetest.Must(signed.Sign(f.Self.Mesh, f.CA.Issuing))); err != nil {
				t.Fatal(err)
			}
			f.c.PolicyChanged()
		}
		wantRecord := func(when string, inForce bool) {
			r := publisher.Own()
			if r.Policy != f.Policies.Stamp() || (r.Capabilities&record.PolicyNotInForce == 0) != inForce {
				t.Errorf("%s: the record has the policy %v and the capabilities %b", when, r.Policy, r.Capabilities)
			}
		}
		const slow = announce.SlowPass + announce.SlowPass/4 // virtual, and between two checks of the publisher
		offer("deny from any to any")
		f.host.installed = func(router.State) {
			f.host.installed = func(router.State) {}
			time.Sleep(slow)
			wantRecord("during the pass", false)
			time.Sleep(time.Minute) // virtual; the publisher has ended its checks
			offer("deny from any to any tcp")
			time.Sleep(slow)
			wantRecord("after a second policy during the pass", false)
		}
		f.mustApply(t)
		f.mustApply(t)
		time.Sleep(time.Second)
		wantRecord("after the passes", true)

		time.Sleep(time.Minute)
		before := publisher.Own()
		offer("deny from any to any udp")
		publisher.Trigger()
		if time.Sleep(announce.SlowPass / 2); publisher.Own() != before {
			t.Error("another change has published the ACL before its pass, so the mesh has to spread two records")
		}
		f.mustApply(t)
		synctest.Wait()
		wantRecord("after a fast pass", true)
	})
}

func TestStandbyThatAnswersFirstWaitsForThePreferredGateway(t *testing.T) {
	for name, preferredAnswers := range map[string]bool{"both run": true, "only the standby runs": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				lan := netip.MustParsePrefix("10.2.0.0/16")
				standby := f.Add(f.CA.Gateway("gw-standby", "two", lan.String()).Record(func(r *record.Record) {
					r.Routes, r.Capabilities = []meshtypes.Route{{Prefix: lan, Priority: 20}}, record.CarriesData
				}))
				go func() { _ = f.c.Run(t.Context()) }() // ends with the test, without an error
				answers := func(r *record.Record) {
					f.SetPath(r.ID, "192.0.2.9:17946", true)
					f.Table.KeyValidated(r.ID, r.WireGuard)
					f.c.Trigger()
				}
				answers(standby)
				time.Sleep(sameOutage / 2) // virtual
				if _, routed := findRoute(f.c.Desired(), lan); routed {
					t.Error("the standby has the route at once")
				}
				want := standby
				if preferredAnswers {
					answers(f.two)
					want = f.two
				}
				time.Sleep(sameOutage)
				if owner, _ := f.c.Owner(lan.Addr()); owner != want.ID {
					t.Errorf("%s does not have the route", want.Chain.Certificate.Gateway)
				}
			})
		})
	}
}
