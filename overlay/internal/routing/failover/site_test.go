package failover

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce/announcetest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

var lan = netip.MustParsePrefix("10.1.0.0/16")

type stub struct{ calls *peerstest.Calls }

func (s stub) SendGossip(trust.GatewayID, []byte) error { s.calls.Add("sent"); return nil }
func (s stub) Deliver(context.Context, trust.GatewayID) error {
	s.calls.Add("delivered")
	return nil
}
func (s stub) WithdrawOwnAddresses() { s.calls.Add("withdrawn") }

// newPair returns gw-one and its live standby, gw-standby.
func newPair() (*Site, *peerstest.Local, trust.GatewayID) {
	l, lans := peerstest.New(), new(router.LANs)
	s := New(Config{
		Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, Publisher: announcetest.New(l, lans, nil),
		Revocations: l.Revocations,
		LANs:        lans, Host: stub{l.Calls}, Listener: stub{l.Calls}, Started: time.Now().Add(-time.Hour),
	})
	standby := l.Add(l.CA.Gateway("gw-standby", "one", lan.String()).Record(func(r *record.Record) {
		r.Routes = []meshtypes.Route{{Prefix: lan, Priority: 5}}
	}))
	l.SetPath(standby.ID, "192.0.2.9:17946", true)
	l.Calls.Take()
	return s, l, standby.ID
}

func TestActiveGatewayIsTheBestThatAnswers(t *testing.T) {
	s, l, _ := newPair()
	if got := s.Active(lan); got != "gw-standby" {
		t.Errorf("no other site answers here: %q is active, want the standby", got)
	}
	l.SetPath(l.Add(l.CA.Gateway("gw-two", "two").Record()).ID, "192.0.2.20:17946", true)
	if got := s.Active(lan); got != "gw-one" {
		t.Errorf("this gateway is preferred: %q is active", got)
	}
	if got := s.Active(netip.MustParsePrefix("10.9.0.0/16")); got != "" {
		t.Errorf("prefix of another site: %q", got)
	}
}

func TestShutdownHandsOverOnlyToALiveStandby(t *testing.T) {
	s, l, _ := newPair()
	s.handOver()
	l.Calls.Want(t, "shutdown", "withdrawn", "published", "sent", "sent", "sent")
	if got := s.cfg.Publisher.Own().Routes; len(got) != 1 || got[0].Priority != router.LastResort {
		t.Errorf("announced at shutdown: %v, want the worst priority", got)
	}
	if _, err := l.Store.Load(fileHandedOver); err != nil {
		t.Errorf("the next start counts as one after a crash: %v", err)
	}

	s, l, standby := newPair()
	l.SetPath(standby, "192.0.2.9:17946", false)
	l.Calls.Take()
	s.handOver()
	l.Calls.Want(t, "shutdown of the last gateway")
}

func TestDrainNeedsAStandbyAndSurvivesARestart(t *testing.T) {
	s, l, standby := newPair()
	if err := s.SetDrained(t.Context(), true); err != nil || !statetest.Must(LoadDrained(l.Self)) {
		t.Fatalf("drain: %v", err)
	}
	l.Calls.Want(t, "drain", "routes changed", "published", "delivered")
	statetest.Must(s, s.SetDrained(t.Context(), false))
	l.SetPath(standby, "192.0.2.9:17946", false)
	if err := s.SetDrained(t.Context(), true); !errors.Is(err, ErrNoStandby) || statetest.Must(LoadDrained(l.Self)) {
		t.Errorf("drain without a standby: got %v, want ErrNoStandby and no change", err)
	}
}
