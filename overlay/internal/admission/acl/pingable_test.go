package acl

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

func TestHostsArePingedOnlyForAGatewayThatMayPingThemItself(t *testing.T) {
	host := []netip.Addr{netip.MustParseAddr("10.1.0.7")}
	for text, want := range map[string]bool{
		"":                                                    true,
		"deny from any to any":                                false,
		"deny from any to any tcp":                            true,
		"deny from any to 10.1.0.8":                           true,
		"deny from any to site:three":                         true,
		"deny from site:two to any":                           false,
		"deny from org:planet to any icmp":                    false,
		"deny from 10.2.3.0/24 to any":                        false,
		"deny from 10.9.0.0/16 to any":                        true,
		"allow from any to any icmp\ndeny from any to any":    true,
		"allow from 10.0.0.0/8 to any\ndeny from any to any":  true,
		"allow from 10.2.0.0/24 to any\ndeny from any to any": false,
	} {
		l := peerstest.New()
		statetest.Must(l.Registry.PutOwn(l.Gateway.Record()))
		s, _ := newService(t, l, peerapitest.Network{})
		two, standby := l.Add(l.CA.Gateway("gw-two", "two", "10.2.0.0/16").Record()).ID, l.Add(l.CA.Gateway("gw-one-2", "one").Record()).ID
		signed := trust.Policy{Delegation: l.CA.Delegation, Time: time.Now(), By: "gw-two", Text: text}
		if err := l.Policies.Offer(statetest.Must(signed.Sign(l.Self.Mesh, l.CA.Issuing))); err != nil {
			t.Fatal(err)
		}
		if got := s.Pingable(t.Context(), two, host); slices.Equal(got, host) != want {
			t.Errorf("%q: for another site: %v", text, got)
		}
		if got := s.Pingable(t.Context(), standby, host); !slices.Equal(got, host) {
			t.Errorf("%q: for its own site: %v", text, got)
		}
		if got := s.Pingable(t.Context(), trust.GatewayID{9}, host); got != nil {
			t.Errorf("%q: for an unknown gateway: %v", text, got)
		}
		for _, ids := range [][2]trust.GatewayID{{standby, two}, {two, standby}} {
			var resp peerapi.Response
			if err := s.HandlePingable(t.Context(), ids[0], peerapi.Request{Object: ids[1][:], Hosts: host}, &resp); err != nil || slices.Equal(resp.Hosts, host) != want {
				t.Errorf("%q: asked by a third gateway: %v, %v", text, resp.Hosts, err)
			}
		}
		if err := s.HandlePingable(t.Context(), two, peerapi.Request{Object: []byte{1}}, new(peerapi.Response)); err == nil {
			t.Error("a short ID was accepted")
		}
	}
}

func TestHostsOfAnotherOrganisationArePingedOnlyIfItsGatewayAgrees(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		one, network := peerstest.New(), peerapitest.Network{}
		kyoto, d := *one.CA, *one.CA.Delegation
		d.Kind, d.Organisation, d.Number, d.SitePrefix = trust.KindOrganisation, "kyoto", trust.NumberOf("kyoto"), "k"
		kyoto.Delegation = statetest.Must(d.Sign(one.Self.Mesh, one.CA.Authority))
		far, requester := peerstest.Open(&kyoto, kyoto.Gateway("gw-k", "k", "10.9.0.0/16")), one.CA.Gateway("gw-two", "two", "10.2.0.0/16")
		signed := trust.Policy{Delegation: kyoto.Delegation, Time: time.Now(), By: "gw-k", Text: "deny from site:two to 10.9.0.2"}
		if err := far.Policies.Offer(statetest.Must(signed.Sign(one.Self.Mesh, kyoto.Issuing))); err != nil {
			t.Fatal(err)
		}
		statetest.Must(far.Registry.PutOwn(far.Gateway.Record()))
		far.Add(one.Gateway.Record())
		far.Add(requester.Record())
		one.Add(requester.Record())
		s, _ := newService(t, one, network)
		hosts := []netip.Addr{netip.MustParseAddr("10.9.0.1"), netip.MustParseAddr("10.9.0.2")}
		check := func(when string, want []netip.Addr) {
			t.Helper()
			if got := s.Pingable(t.Context(), requester.ID, hosts); !slices.Equal(got, want) {
				t.Errorf("%s: got %v, want %v", when, got, want)
			}
		}
		one.Add(far.Gateway.Record())
		check("without an ACL", hosts)
		one.Add(far.Gateway.Record(func(r *record.Record) { r.Policy = far.Policies.Current().Stamp }))
		check("without an answer", nil)
		newService(t, far, network)
		check("with an answer", hosts[:1])
	})
}
