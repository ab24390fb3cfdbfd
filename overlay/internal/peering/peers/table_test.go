package peers_test

import (
	"errors"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

// withPeer returns a gateway that knows one other.
func withPeer(t *testing.T) (*peerstest.Local, *statetest.Gateway) {
	t.Helper()
	l := peerstest.New()
	two := l.CA.Gateway("gw-two", "two", "10.2.0.0/16")
	l.Add(two.Record())
	l.Calls.Want(t, "new gateway", "accepted two", "set keys", "updated")
	return l, two
}

func TestPeerGoesUpDownAndRoams(t *testing.T) {
	l, two := withPeer(t)
	if !l.Table.Incomplete() {
		t.Error("the table is complete although no peer answers")
	}
	l.SetPath(two.ID, "192.0.2.9:17946", true)
	l.Calls.Want(t, "first answer", "changed", "set path 192.0.2.9:17946", "alive true", "reached", "changed")
	if !l.Table.Alive(two.ID) || l.Table.Incomplete() || !l.Table.IsLiveEndpoint(netip.MustParseAddrPort("192.0.2.9:17946")) {
		t.Error("a peer that answers is not alive")
	}
	l.SetPath(two.ID, "192.0.2.9:17946", false)
	l.Calls.Want(t, "no answer", "changed", "set path 192.0.2.9:17946", "alive false", "changed")
	if live, down := l.Table.EndpointsByLiveness(); len(live) != 0 || len(down) != 1 {
		t.Errorf("live endpoints %v, down %v; want one down", live, down)
	}
	l.SetPath(two.ID, "198.51.100.9:1000", true)
	l.Calls.Want(t, "new endpoint", "changed", "set path 198.51.100.9:1000", "alive true", "changed")

	if err := l.Table.Save(); err != nil {
		t.Fatal(err)
	}
	l.Restart()
	if got, _, _ := l.Table.EndpointsOf(two.ID); got != netip.MustParseAddrPort("198.51.100.9:1000") {
		t.Errorf("after a restart the validated endpoint is %v", got)
	}
}

func TestOnlyAnEndpointThatIsInNoFileNeedsAWrite(t *testing.T) {
	l, two := withPeer(t)
	announced := netip.MustParseAddrPort("192.0.2.9:1000")
	l.Add(two.Record(func(r *record.Record) { r.Endpoints = []netip.AddrPort{announced} }))
	var saved netip.AddrPort
	for range 200 {
		endpoint := netip.AddrPortFrom(announced.Addr(), announced.Port()+rand.N[uint16](3))
		l.SetPath(two.ID, endpoint.String(), true)
		want := !saved.IsValid() || endpoint != saved && endpoint != announced
		if got := l.Table.HasUnsavedEndpoint(two.ID); got != want {
			t.Fatalf("at %v, with %v saved: got %t", endpoint, saved, got)
		}
		if rand.N(2) == 0 {
			saved = statetest.Must(endpoint, errors.Join(l.Registry.Save(), l.Table.Save()))
		}
	}
}

func TestOnlyAValidatedKeyIsForTheDevice(t *testing.T) {
	l, two := withPeer(t)
	l.SetPath(two.ID, "192.0.2.9:17946", true)
	r, _ := l.Registry.Get(two.ID)
	current := func() peers.State { return l.Table.States([]*record.Record{r}, nil)[0] }
	if current().Validated {
		t.Error("the key is valid before the peer showed that it holds it")
	}
	l.Calls.Take()
	l.Table.KeyValidated(two.ID, r.WireGuard)
	l.Calls.Want(t, "key validated", "changed")
	l.Table.KeyValidated(two.ID, r.WireGuard)
	l.Calls.Want(t, "duplicate")
	if s := current(); !s.Validated || s.Key != r.WireGuard {
		t.Errorf("after validation: %+v", s)
	}
}

func TestRestartOfAPeerIsReportedOnce(t *testing.T) {
	l, two := withPeer(t)
	if !l.Table.BootSeen(two.ID, trust.BootID{1}) || l.Table.BootSeen(two.ID, trust.BootID{1}) {
		t.Error("first start: want it to be new once")
	}
	l.Calls.Want(t, "first start")
	l.Table.BootSeen(two.ID, trust.BootID{2})
	l.Calls.Want(t, "second start", "restarted", "probe all")
	if l.Table.BootSeen(trust.GatewayID{9}, trust.BootID{1}) {
		t.Error("start of an unknown gateway is new")
	}
}

func TestBootIDsOfACloneAreNotReportedAsRestarts(t *testing.T) {
	l, two := withPeer(t)
	events := l.Report.Watch(t.Context())
	for i := range byte(20) {
		l.Table.BootSeen(two.ID, trust.BootID{1 + i%2})
	}
	if len(events) != 1 {
		t.Errorf("%d events for two boot IDs that alternate, want 1", len(events))
	}
	if l.Table.BootSeen(two.ID, trust.BootID{3}); len(events) != 2 {
		t.Error("a restart after that is not reported")
	}
}

func TestPeerThatLeavesIsRemovedEverywhere(t *testing.T) {
	l, two := withPeer(t)
	l.Add(two.Record(func(r *record.Record) { r.Left, r.Endpoints = true, nil }))
	l.Calls.Want(t, "leave", "accepted two", "remove peer", "remove peer", "removed", "changed")
	l.SetPath(two.ID, "192.0.2.9:17946", true)
	l.Calls.Want(t, "answer after it left")
	if l.Table.Knows(two.ID) {
		t.Error("it is still a peer")
	}
}

func TestPlannedStopIsAWarningUntilThePeerIsBack(t *testing.T) {
	l, two := withPeer(t)
	l.Table.Stopped(two.ID)
	l.Calls.Want(t, "shutdown notice", "probe current")
	if got := l.Report.Warnings(); len(got) != 1 {
		t.Errorf("warnings %q, want one", got)
	}
	l.Table.ClearStopped(two.ID)
	if got := l.Report.Warnings(); len(got) != 0 {
		t.Errorf("warnings %q, want none", got)
	}
}

func TestFailureOfAnUnusedPathIsReportedAsIdle(t *testing.T) {
	l, two := withPeer(t)
	l.SetPath(two.ID, "192.0.2.9:17946", true)
	l.Calls.Take()
	l.Table.PathChanged(two.ID, path.Path{Via: via.Direct(netip.MustParseAddrPort("192.0.2.9:17946")), IdleDown: true}, true)
	l.Calls.Want(t, "unused path is down", "changed, idle", "set path 192.0.2.9:17946", "alive false", "changed, idle")
}

func TestReplyDuringAShutdownDoesNotDisproveIt(t *testing.T) {
	l := peerstest.New()
	two := l.CA.Gateway("gw-two", "two")
	l.Add(two.Record())
	before := time.Now()
	l.Table.Stopped(two.ID)
	if !l.Table.AnnouncedShutdown(two.ID, before.Add(time.Second)) || l.Table.AnnouncedShutdown(two.ID, time.Now().Add(time.Minute)) {
		t.Error("want the peer stopped after a reply within a second, and running after one a minute later")
	}
}
