package acl

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// tunnelled is a Reconciler with a host tunnel, through which the host routes 10.8.0.0/16.
type tunnelled struct{ grants }

func (tunnelled) BehindHostTunnel(addr netip.Addr) bool {
	return netip.MustParsePrefix("10.8.0.0/16").Contains(addr)
}

func (r tunnelled) Member() policy.Member {
	m, self := r.Site(), r.grants.Member()
	m.Attachments = []site.Attachment{{HostTunnel: &site.HostTunnel{Addresses: []netip.Prefix{netip.MustParsePrefix("10.8.0.1/24")}}}}
	two := policy.Member{Organisation: self.Organisation, Site: "two", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")}}
	self.HostTunnels = policy.HostTunnelsOf(m, []policy.Member{two}, nil)
	return self
}

func TestVerdictOnAnAddressThatOnlyAHostTunnelReaches(t *testing.T) {
	l := peerstest.New()
	statetest.Must(l.Registry.PutOwn(l.Gateway.Record()))
	l.Add(l.CA.Gateway("gw-two", "two", "10.2.0.0/16").Record())
	s, _ := newService(t, l, peerapitest.Network{})
	s.cfg.Reconciler = tunnelled{grants{l}}
	const acl = "allow from site:one to site:two\nallow from site:one to 10.8.0.0/16\ndeny from any to any"
	for ends, line := range map[[2]string]int{
		{"10.8.5.5", "10.2.0.5"}: 1, {"10.1.0.5", "10.8.5.5"}: 2, {"10.2.0.5", "10.8.5.5"}: 3, {"10.8.5.5", "192.0.2.1"}: 3,
	} {
		flow := meshtypes.Flow{From: netip.MustParseAddr(ends[0]), To: netip.MustParseAddr(ends[1]), Protocol: "icmp"}
		if got, err := s.Try("f", acl, flow); err != nil || got.Line != line || got.Gateway != "gw-one" {
			t.Errorf("%v: %+v, %v; want line %d", ends, got, err, line)
		}
	}
}

func TestPublicAddressOfAnotherExitIsKnownFromItsRecord(t *testing.T) {
	l := peerstest.New()
	statetest.Must(l.Registry.PutOwn(l.Gateway.Record()))
	exit := l.CA.Gateway("gw-two", "two", "10.2.0.0/16")
	exit.Renew(func(c *trust.Certificate) { c.Exit = true })
	l.Add(exit.Record(func(r *record.Record) {
		r.Capabilities |= record.ExitsIPv4
		r.Endpoints = []netip.AddrPort{netip.MustParseAddrPort("203.0.113.5:17946")}
	}))
	s, _ := newService(t, l, peerapitest.Network{})
	_, err := s.Check(t.Context(), "f", "test allow from site:one to 203.0.113.5 tcp 22")
	if err == nil || !strings.Contains(err.Error(), policy.RuleExitAddress) {
		t.Errorf("got %v, want the built-in rule of the exit", err)
	}
}

func TestTestLinesNameTheGatewaysWhoseTunnelsTheyLeaveOut(t *testing.T) {
	l := peerstest.New()
	hasTunnel := func(r *record.Record) { r.Capabilities |= record.HasHostTunnel }
	statetest.Must(l.Registry.PutOwn(l.Gateway.Record(hasTunnel)))
	l.Add(l.CA.Gateway("gw-two", "two", "10.2.0.0/16").Record(hasTunnel))
	l.Add(l.CA.Gateway("gw-three", "three", "10.3.0.0/16").Record())
	s, _ := newService(t, l, peerapitest.Network{})
	warnings, err := s.Check(t.Context(), "f", "deny from any to site:two\ntest deny from any to site:two")
	if err != nil || len(warnings) != 1 || !strings.HasSuffix(warnings[0], "on: gw-two") {
		t.Errorf("got %q, %v; want a warning that names gw-two", warnings, err)
	}
}

// numbered is a Reconciler with a tunnel to 10.1.255.2, which lies in the grant of this gateway. The host keeps the route to 10.3.0.0/16.
type numbered struct{ grants }

var farEnd = netip.MustParseAddr("10.1.255.2")

func (numbered) BehindHostTunnel(addr netip.Addr) bool { return addr == farEnd }

func (r numbered) Member() policy.Member {
	m, self := r.Site(), r.grants.Member()
	m.Attachments = []site.Attachment{{HostTunnel: &site.HostTunnel{
		Addresses: []netip.Prefix{netip.MustParsePrefix("10.1.255.1/32")}, Peer: farEnd, PointToPoint: true,
	}}}
	two := policy.Member{Organisation: self.Organisation, Site: "two", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")}}
	self.HostTunnels = policy.HostTunnelsOf(m, []policy.Member{two}, nil)
	return self
}

func (r numbered) Owner(addr netip.Addr) (trust.GatewayID, bool) {
	id, routed := r.grants.Owner(addr)
	return id, routed && !netip.MustParsePrefix("10.3.0.0/16").Contains(addr)
}

func (r numbered) Desired() engine.Desired {
	p := netip.MustParsePrefix("10.3.0.0/16")
	id, _ := r.grants.Owner(p.Addr())
	return engine.Desired{Refused: []engine.Refused{{Prefix: p, Peer: id, Collides: true}}}
}

func TestVerdictWhereTheRoutesOfTheMeshDoNotShowThePath(t *testing.T) {
	l := peerstest.New()
	statetest.Must(l.Registry.PutOwn(l.Gateway.Record()))
	l.Add(l.CA.Gateway("gw-two", "two", "10.2.0.0/16").Record())
	l.Add(l.CA.Gateway("gw-three", "three", "10.3.0.0/16").Record())
	s, _ := newService(t, l, peerapitest.Network{})
	s.cfg.Reconciler = numbered{grants{l}}
	const acl = "allow from site:one to any\ndeny from any to any"
	for ends, line := range map[[2]string]int{
		{"10.1.255.2", "10.1.0.5"}: 2, {"10.1.255.2", "10.2.0.5"}: 2, {"10.1.0.5", "10.1.255.2"}: 1, {"10.1.0.5", "10.1.0.6"}: 0,
		{"10.1.0.5", "10.3.0.5"}: 1, {"10.3.0.5", "10.1.0.5"}: 2,
	} {
		flow := meshtypes.Flow{From: netip.MustParseAddr(ends[0]), To: netip.MustParseAddr(ends[1]), Protocol: "icmp"}
		if got, err := s.Try("f", acl, flow); err != nil || got.Line != line {
			t.Errorf("%v: %+v, %v; want line %d", ends, got, err, line)
		}
	}
}
