package reconcile

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// All four announce one prefix. The third has no grant for it, the fourth a later one, in another site.
func TestOnlyAStandbyMaySendFromAPrefixThatMoves(t *testing.T) {
	lan := netip.MustParsePrefix("10.1.0.0/24")
	in := engine.Inputs{Site: "here", Proven: make(map[trust.GatewayID]bool)}
	for i, site := range []string{"there", "there", "there", "yonder"} {
		a := engine.Announcement{
			ID: trust.GatewayID{
				byte(i + 1),
			}, Name: "gw", Site: site, WireGuard: trust.ExchangeKey{byte(i + 1)}, Routes: []meshtypes.Route{{Prefix: lan}},
		}
		if i != 2 {
			a.Grants = []engine.Grant{{Prefix: lan, Claim: trust.Claim{Grant: uint64(i)}}}
		}
		in.Announcements, in.Proven[a.ID] = append(in.Announcements, a), true
	}
	if got := redundantGateways(engine.Compute(in)); len(got) != 1 || !slices.Equal(got[lan], []trust.ExchangeKey{{1}, {2}}) {
		t.Errorf("senders: %v", got)
	}

	var ds drains
	now := time.Now()
	for _, step := range []struct {
		name     string
		after    time.Duration
		gateway  int
		priority uint16
		heldDown bool
		want     int
	}{
		{"no gateway is drained", 0, 0, 0, false, 0},
		{"one without the grant says it is", 0, 2, router.DrainedPriority, false, 0},
		{"one of another site says it is", 0, 3, router.DrainedPriority, false, 0},
		{"the active one is drained", 0, 0, router.DrainedPriority, false, 2},
		{"undone", time.Hour, 0, 0, false, 2},
		{"within the grace", drainGrace - 1, 0, 0, false, 2},
		{"after it", 1, 0, 0, false, 0},
		{"one without the grant is in hold-down", 0, 2, 0, true, 0},
		{"one of another site is", 0, 3, 0, true, 0},
		{"one of the pair is", 0, 0, 0, true, 2},
		{"the hold-down has ended", time.Second, 0, 0, false, 2},
		{"and the grace", drainGrace, 0, 0, false, 0},
	} {
		now = now.Add(step.after)
		in.Announcements[step.gateway].Routes[0].Priority = step.priority
		heldDown := func(id trust.GatewayID) bool { return step.heldDown && id == in.Announcements[step.gateway].ID }
		if got := ds.senders(in, engine.Compute(in), heldDown, now); len(got[lan]) != step.want {
			t.Errorf("%s: %v, want %d senders", step.name, got, step.want)
		}
	}
}

func TestGatewayInHoldDownDoesNotCountForItsOwnAddress(t *testing.T) {
	routes := func(texts ...string) (out []meshtypes.Route) {
		for _, p := range texts {
			out = append(out, meshtypes.Route{Prefix: netip.MustParsePrefix(p)})
		}
		return out
	}
	back, steady := trust.GatewayID{1}, trust.GatewayID{2}
	for _, tt := range []struct {
		name   string
		routes []meshtypes.Route
		want   bool
	}{
		{"its own address", routes("192.168.2.0/24", "192.168.2.252/32"), false},
		{"a host that no other gateway has", routes("192.168.2.0/24", "192.168.9.9/32"), true},
	} {
		got := eligible([]engine.Announcement{{ID: back, Routes: tt.routes}, {ID: steady, Routes: routes("192.168.2.0/24")}},
			map[trust.GatewayID]bool{back: true, steady: true}, map[trust.GatewayID]bool{steady: true})
		if got[back] != tt.want || !got[steady] {
			t.Errorf("%s: got %v, want %t", tt.name, got, tt.want)
		}
	}
}

func TestGatewayThatReturnsWithItsStandbyIsNotHeldDown(t *testing.T) {
	lan := []meshtypes.Route{{Prefix: netip.MustParsePrefix("192.168.2.0/24")}}
	otherLAN := []meshtypes.Route{{Prefix: netip.MustParsePrefix("192.168.3.0/24")}}
	all := []engine.Announcement{{Routes: lan}, {Routes: lan}, {Routes: otherLAN}}
	now := time.Now()
	for standbyUpFor, want := range map[time.Duration]bool{-time.Second: true, sameOutage: true, sameOutage + 1: false} {
		states := []peers.State{
			{Alive: true, Returning: true, Since: now},
			{Alive: true, Steady: true, Since: now.Add(-standbyUpFor)},
			{Alive: true, Steady: true},
		}
		if got := returnedWithItsSite(0, all, states); got != want {
			t.Errorf("the standby has answered for %v: got %t, want %t", standbyUpFor, got, want)
		}
		states[0].Returning = false
		if returnedWithItsSite(0, all, states) {
			t.Errorf("the standby has answered for %v: a gateway that has begun to fail keeps its routes", standbyUpFor)
		}
	}
}
