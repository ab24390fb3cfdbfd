package overlay

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// candidates notes where gateways are to be asked.
type candidates map[GatewayID][]path.Candidate

func (c candidates) SetPeer(id GatewayID, list []path.Candidate) { c[id] = list }
func (c candidates) Retry(GatewayID)                             {}

func newWhereabouts(t *testing.T, cfg Config) (*whereabouts, *member, candidates) {
	t.Helper()
	r, two, _ := newRoster(t)
	asked := make(candidates)
	cfg.LocalAddrs = func() []netip.Addr {
		return []netip.Addr{netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("10.1.0.1")}
	}
	return &whereabouts{
		self: r.self, registry: r.registry, roster: r, names: newNames(r.board, cfg), cfg: cfg, host: &quietHost{addrs: cfg.LocalAddrs}, port: 17946, prober: asked,
	}, two, asked
}

func TestGatewayIsAskedWhereItWasProvenCameFromAndSaysThatItIs(t *testing.T) {
	w, two, asked := newWhereabouts(t, Config{})
	known, _ := w.registry.book.Get(two.id)
	proven, came, named := netip.MustParseAddrPort("198.51.100.1:1"), netip.MustParseAddrPort("198.51.100.2:2"), known.Endpoints[0]
	w.roster.pathChanged(two.id, pathTo(proven.String(), true), true)
	w.roster.cameFrom(two.id, via.Direct(came))
	w.list(known)
	want := []path.Candidate{{Way: via.Direct(proven), Source: path.Proven}, {Way: via.Direct(came), Source: path.Observed}, {Way: via.Direct(named), Source: path.Record}}
	if got := asked[two.id]; !slices.Equal(got, want) {
		t.Errorf("asked at %v, want %v", got, want)
	}
	w.self.seeds = []netip.AddrPort{came}
	w.list(known)
	if got := asked[two.id][1]; got.Source != path.Configured {
		t.Errorf("address that a person named: %v", got)
	}
	delete(asked, two.id)
	w.roster.forget(two.id)
	if w.list(known); len(asked) != 0 {
		t.Errorf("a gateway that is gone is asked at %v", asked)
	}
}

func TestOwnEndpointsAreWhatAPersonNamedThenWhatLeadsOut(t *testing.T) {
	public := netip.MustParseAddrPort("192.0.2.77:4000")
	w, two, _ := newWhereabouts(t, Config{Endpoints: []netip.AddrPort{public}})
	seen := netip.MustParseAddrPort("198.51.100.9:9")
	w.roster.observedAt(two.id, seen)
	got := w.endpoints()
	if want := []netip.AddrPort{public, netip.MustParseAddrPort("203.0.113.1:17946"), seen}; !slices.Equal(got, want) {
		t.Errorf("endpoints %v, want %v: not the address inside of the own prefix", got, want)
	}
}
