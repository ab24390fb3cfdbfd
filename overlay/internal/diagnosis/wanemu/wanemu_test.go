package wanemu

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
	"github.com/planetmesh/planetmesh/planet"
)

var delay = planet.Link{Delay: time.Millisecond}

// newMesh returns the services of sites one, two and three. They have no device, so no impairment can take effect.
// requests has the destinations in each request that a gateway received.
func newMesh(t *testing.T) (beds []*Service, requests *peerstest.Calls) {
	root, network, requests := statetest.NewCA(), peerapitest.Network{}, new(peerstest.Calls)
	gateways := []*statetest.Gateway{root.Gateway("gw-one", "one"), root.Gateway("gw-two", "two"), root.Gateway("gw-three", "three")}
	for i, g := range gateways {
		l := peerstest.Open(root, g)
		statetest.Must(l.Registry.PutOwn(g.Record()))
		for _, other := range gateways {
			if other != g {
				l.Add(other.Record())
			}
		}
		api := network.Add(t.Context(), l.Self, l.Report, func(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
			for _, impairment := range req.Impair.Impairments {
				requests.Add(g.Chain.Certificate.Site + ">" + impairment.To)
			}
			return beds[i].HandleImpair(ctx, from, req, resp)
		})
		beds = append(beds, New(Config{
			Self: l.Self, Report: l.Report, Registry: l.Registry, API: api, Virtual: true,
			Revocations: l.Revocations,
		}))
	}
	return beds, requests
}

func TestInvalidRequestIsSentToNoGateway(t *testing.T) {
	beds, requests := newMesh(t)
	for name, tt := range map[string]struct {
		meshtypes.Impairment
		duration time.Duration
	}{
		"no duration":         {meshtypes.Impairment{To: "two"}, 0},
		"too long":            {meshtypes.Impairment{To: "two"}, MaxDuration + 1},
		"no destination":      {meshtypes.Impairment{}, time.Hour},
		"unknown destination": {meshtypes.Impairment{To: "four"}, time.Hour},
		"unknown source":      {meshtypes.Impairment{From: "four", To: "two"}, time.Hour},
		"own site":            {meshtypes.Impairment{To: "one"}, time.Hour},
		"host bits":           {meshtypes.Impairment{To: "10.2.0.1/16"}, time.Hour},
		"control of a prefix": {meshtypes.Impairment{To: "10.2.0.0/16", Control: true}, time.Hour},
		"loss above 100 %":    {meshtypes.Impairment{To: "two", Link: planet.Link{Loss: 2}}, time.Hour},
	} {
		if _, err := beds[0].Impair(t.Context(),
			meshtypes.ImpairRequest{Impairments: []meshtypes.Impairment{tt.Impairment}, For: tt.duration}); !errors.Is(err, ErrImpairment) {
			t.Errorf("%s: got %v, want ErrImpairment", name, err)
		}
		requests.Want(t, name)
	}
}

func TestEachGatewayGetsItsPartAndReportsWhyNothingChanged(t *testing.T) {
	beds, requests := newMesh(t)
	beds[2].SetAllow([]string{"planet"})
	results, err := beds[0].Impair(t.Context(), meshtypes.ImpairRequest{
		All: true, For: time.Hour, Impairments: []meshtypes.Impairment{{To: "two", Link: delay}, {From: "two", To: "three", Link: delay}},
	})
	if got := slices.Sorted(slices.Values(requests.Take())); err != nil || !slices.Equal(got, []string{"one>two", "three>two", "two>three"}) {
		t.Fatalf("sent %q, %v", got, err)
	}
	for i, want := range []string{"forwards no packets", "forwards no packets", "not allowed"} { // one, three, two
		if !strings.Contains(results[i].Error, want) || results[i].Impairments != nil {
			t.Errorf("got %+v, want %q", results[i], want)
		}
	}
}

func TestOnlyAllowedOrganisationsMayImpair(t *testing.T) {
	beds, _ := newMesh(t)
	s, peer := beds[0], beds[1].cfg.Self.ID
	for allow, want := range map[string]bool{"other": false, "planet": true, Everywhere: true} {
		s.SetAllow([]string{allow})
		if err := s.Authorize(peer); (err == nil) != want || s.Authorize(s.cfg.Self.ID) != nil {
			t.Errorf("allow %s: %v", allow, err)
		}
		if err := s.Authorize(trust.GatewayID{9}); !errors.Is(err, peers.ErrUnknownGateway) {
			t.Errorf("allow %s, unknown gateway: %v", allow, err)
		}
	}
	if n := s.cfg.Report.Counters()["impair.refused"]; n != 1 {
		t.Errorf("impair.refused is %d, want 1", n)
	}
}

func TestPrefixRuleWinsOverSiteRuleAndSiteRuleOverEverywhere(t *testing.T) {
	rules, p := make(map[string]rule), netip.MustParsePrefix
	for _, to := range []string{"10.2.0.0/16", "two", Everywhere} {
		rules[to] = rule{Impairment: meshtypes.Impairment{To: to, Link: delay}}
	}
	one, two, three := trust.GatewayID{1}, trust.GatewayID{2}, trust.GatewayID{3}
	plan := classify(rules, engine.Desired{
		Peers: []engine.Peer{{ID: one, Site: "one"}, {ID: two, Site: "two"}, {ID: three, Site: "three"}},
		Routes: []engine.Route{
			{Prefix: p("10.1.0.0/16"), Peer: one}, {Prefix: p("10.2.1.0/24"), Peer: two}, {Prefix: p("10.22.0.0/16"), Peer: two}, {Prefix: p("10.3.0.0/16"), Peer: three},
		},
	}, "one")
	got := make(map[string]string)
	for prefix, class := range plan.Prefixes {
		got[prefix.String()] = class.Rule
	}
	if want := map[string]string{"10.1.0.0/16": "", "10.2.0.0/16": "10.2.0.0/16", "10.22.0.0/16": "two", "10.3.0.0/16": Everywhere}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
