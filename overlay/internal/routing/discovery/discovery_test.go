package discovery

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// candidates is prober, port and listener. It keeps the candidates of each peer.
type candidates map[trust.GatewayID][]path.Candidate

func (c candidates) SetPeer(id trust.GatewayID, list []path.Candidate) { c[id] = list }
func (candidates) ProbeUnreachable(trust.GatewayID)                    {}
func (candidates) SetTLSPaths(trust.GatewayID, []via.Path)             {}
func (candidates) Moved()                                              {}
func (candidates) LocalPort() uint16                                   { return 17946 }
func (candidates) ResetSources(func(netip.Addr) bool)                  {}
func (candidates) TLSPath(netip.AddrPort) via.Path                     { return via.Path{} }
func (candidates) EndpointsChanged()                                   {}
func (candidates) Resumed()                                            {}
func (candidates) BypassChanged()                                      {}

// newService returns the discovery of a gateway that has one peer.
func newService(cfg Config) (*Service, *peerstest.Local, *record.Record, candidates) {
	l, probed := peerstest.New(), make(candidates)
	if cfg.Host == nil {
		cfg.Host = statetest.Must(router.Open(router.Config{LocalAddrs: func() []netip.Addr {
			return []netip.Addr{netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("10.1.0.1")}
		}}))
	}
	cfg.Self, cfg.Report, cfg.Registry, cfg.Peers = l.Self, l.Report, l.Registry, l.Table
	cfg.Revocations = l.Revocations
	cfg.Port, cfg.Prober, cfg.Listener = probed, probed, probed
	return New(cfg), l, l.Add(l.CA.Gateway("gw-two", "two", "10.2.0.0/16").Record()), probed
}

func TestCandidatesAreValidatedThenObservedThenAnnounced(t *testing.T) {
	s, l, two, probed := newService(Config{Virtual: true})
	validated, source := netip.MustParseAddrPort("198.51.100.1:1"), netip.MustParseAddrPort("198.51.100.2:2")
	l.SetPath(two.ID, validated.String(), true)
	l.Table.Introduced(two.ID, via.Direct(source))
	s.UpdateCandidates(two)
	want := []path.Candidate{{Via: via.Direct(validated), Source: path.Validated}, {Via: via.Direct(source), Source: path.Observed}, {Via: via.Direct(two.Endpoints[0]), Source: path.Record}}
	if got := probed[two.ID]; !slices.Equal(got, want) {
		t.Errorf("candidates %v, want %v", got, want)
	}
	s.cfg.Seeds = []netip.AddrPort{source}
	s.UpdateCandidates(two)
	if got := probed[two.ID][1]; got.Source != path.Configured {
		t.Errorf("address of a seed: %v", got)
	}
	delete(probed, two.ID)
	l.Table.Remove(two.ID)
	if s.UpdateCandidates(two); len(probed) != 0 {
		t.Errorf("a removed peer has the candidates %v", probed)
	}
}

func TestOwnEndpointsAreConfiguredThenLocalThenReflexive(t *testing.T) {
	public, reflexive := netip.MustParseAddrPort("192.0.2.77:4000"), netip.MustParseAddrPort("198.51.100.9:9")
	s, l, two, _ := newService(Config{Virtual: true, Endpoints: []netip.AddrPort{public}})
	l.Table.Observed(two.ID, reflexive)
	if got, want := s.Endpoints(), []netip.AddrPort{public, netip.MustParseAddrPort("203.0.113.1:17946"), reflexive}; !slices.Equal(got, want) {
		t.Errorf("endpoints %v, want %v: not the address inside the gateway's own prefix", got, want)
	}
}

// The peer of a pair would choose the virtual router address, which moves; at other sites it belongs to another host.
func TestAddressInAMappedLANIsNoEndpoint(t *testing.T) {
	s, _, _, _ := newService(Config{
		Virtual: true, Map: meshtypes.PrefixMap{{LAN: netip.MustParsePrefix("192.168.1.0/24"), Mesh: netip.MustParsePrefix("10.1.7.0/24")}},
		Host: statetest.Must(router.Open(router.Config{LocalAddrs: func() []netip.Addr {
			return []netip.Addr{netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("192.168.1.1")}
		}})),
	})
	if got, want := s.Endpoints(), []netip.AddrPort{netip.MustParseAddrPort("203.0.113.1:17946")}; !slices.Equal(got, want) {
		t.Errorf("endpoints %v, want %v", got, want)
	}
}

// A program that embeds a gateway, or a test, must not open ports on a router unless it is configured to.
func TestPortIsMappedOnlyIfConfiguredOnAManagedHost(t *testing.T) {
	for name, row := range map[string]struct {
		cfg  Config
		maps bool
	}{
		"a gateway of a site": {Config{Host: fakeHost{}, NewMapper: NewPortMapper}, true},
		"zero":                {Config{}, false},
		"off":                 {Config{Host: fakeHost{}}, false},
		"no TUN device":       {Config{NewMapper: NewPortMapper}, false},
		"a virtual network":   {Config{Host: fakeHost{}, NewMapper: NewPortMapper, Virtual: true}, false},
	} {
		s, _, _, _ := newService(row.cfg) // sends nothing
		if _, ok := s.Mapping(); ok != row.maps {
			t.Fatalf("%s: maps the port = %v", name, ok)
		}
		if row.maps {
			continue
		}
		if err := s.RunPortMapping(t.Context()); err != nil || len(s.mapped()) > 0 {
			t.Errorf("%s: %v, %v", name, err, s.mapped())
		}
		s.AwaitMapping(nil) // returns at once
	}
}

func TestSeedKeepsItsAddressWhileDNSFails(t *testing.T) {
	var failure error
	s, l, _, _ := newService(Config{Virtual: true, SeedNames: []string{"gw.example.org:9"}, LookupHost: func(context.Context, string) ([]netip.Addr, error) {
		return []netip.Addr{netip.MustParseAddr("198.51.100.7")}, failure
	}})
	want := []netip.AddrPort{netip.MustParseAddrPort("198.51.100.7:9")}
	s.refreshName(t.Context(), s.resolver.names[0])
	if !slices.Equal(s.Seeds(), want) || len(s.SeedsChanged()) != 1 {
		t.Errorf("seeds %v, want %v and a notification", s.Seeds(), want)
	}
	failure = errors.New("no answer")
	s.refreshName(t.Context(), s.resolver.names[0])
	if warnings := l.Report.Warnings(); !slices.Equal(s.Seeds(), want) || len(warnings) != 1 || !strings.Contains(warnings[0], "gw.example.org:9") {
		t.Errorf("seeds %v and warnings %q, want %v and one warning", s.Seeds(), warnings, want)
	}
}
