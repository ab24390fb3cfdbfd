// Package names publishes the host names of this site and resolves those of all sites, as HOST.SITE.MESH.internal
// (docs/dns.md).
//
// A gateway's signed record has the SHA-256 of its zone. Other gateways fetch the zone when a query first needs it, so
// names cost nothing where they are not used. The names in a zone are relative to the site in the certificate, and
// only addresses within the certificate's grants count.
package names

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/identity/state"
	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/support/netmap"
	"github.com/planetmesh/planetmesh/overlay/internal/telemetry"
)

// queryTimeout bounds the work on one query. Stub resolvers give up after 5 s (RES_TIMEOUT in resolv.conf(5)).
const queryTimeout = 4 * time.Second

// Routes is the part of reconcile.Reconciler that knows whose an address is.
type Routes interface {
	Owner(netip.Addr) (trust.GatewayID, bool)
	Routes() []netip.Prefix
	Site() *site.Model
}

// Config has the dependencies and settings of a Service.
type Config struct {
	Self     *state.Identity
	Report   *telemetry.Reporter
	Registry *peers.Registry
	Peers    interface{ Alive(trust.GatewayID) bool } // peers.Table
	API      *peerapi.API
	Routes   Routes
	Host     interface{ Admits(netip.Addr) bool } // router.Host

	Map      netmap.Table
	Settings Settings // the initial value of Set
}

// Service is the publisher and the resolver of a gateway. Safe for concurrent use.
type Service struct {
	cfg       Config
	domain    string        // MESH.internal, with the final dot
	exchanges chan struct{} // a token for each query to the site's DNS server

	mu       sync.Mutex // guards all below
	settings Settings
	builtFor *trust.Certificate // nil if own is out of date
	own      *zone
	previous *zone // for peers that do not have the newest record yet
	fetched  map[trust.GatewayID]*cached
	byLabel  map[string][]*record.Record // of the other gateways
	indexed  [32]byte                    // the summary of the registry that byLabel has
}

// New returns a Service.
func New(cfg Config) *Service {
	s := &Service{
		cfg: cfg, domain: cfg.Self.Root.Genesis.Name + ".internal.", exchanges: make(chan struct{}, maxExchanges),
		own: new(zone), previous: new(zone), fetched: make(map[trust.GatewayID]*cached),
	}
	s.Set(cfg.Settings)
	return s
}

// Domain returns MESH.internal.
func (s *Service) Domain() string { return strings.TrimSuffix(s.domain, ".") }

// IsLocal reports whether an address is at this site: in a grant or a mapped LAN of this gateway, or its overlay address.
func (s *Service) IsLocal(a netip.Addr) bool {
	return holds(s.self(), s.cfg.Map.ToMesh(a))
}

// self stands for this gateway's record, which is up to a second behind its names and its certificate.
func (s *Service) self() *record.Record {
	return &record.Record{ID: s.cfg.Self.ID, Chain: s.cfg.Self.Chain(), Overlay: s.cfg.Self.Overlay}
}

// holds reports whether a gateway may give a name to an address.
func holds(r *record.Record, a netip.Addr) bool {
	return a == r.Overlay || slices.ContainsFunc(r.Chain.Certificate.Grants, func(g trust.Grant) bool { return cidr.Covers(g.Prefix, cidr.Host(a)) })
}

// label returns the one DNS label of a gateway's site. With dots, site a.b would own a name in the zone of site b.
// No site name has an underscore.
func label(r *record.Record) string { return strings.ReplaceAll(r.Chain.Certificate.Site, ".", "_") }

// origin returns the name of the zone of a gateway's site, with the final dot.
func (s *Service) origin(r *record.Record) string { return label(r) + "." + s.domain }

// site returns the gateways of the site with a label. If several organisations have such a site, this gateway's
// organisation owns the name, or else the organisation that would own a contested prefix.
func (s *Service) site(name string) (gateways []*record.Record) {
	now := s.cfg.Self.Now()
	for _, r := range append(s.labelled(name), s.self()) {
		switch {
		case label(r) != name || r.Left || !r.ValidAt(now) || s.cfg.Registry.Revoked(r.Chain):
		case len(gateways) == 0 || s.precedes(r, gateways[0]):
			gateways = []*record.Record{r}
		case peers.SameSite(r.Chain, gateways[0].Chain):
			gateways = append(gateways, r)
		}
	}
	return gateways
}

// precedes reports whether the organisation of a has the better right to a label than that of b.
func (s *Service) precedes(a, b *record.Record) bool {
	if ownA, ownB := s.cfg.Registry.SameOrganisation(a), s.cfg.Registry.SameOrganisation(b); ownA || ownB {
		return !ownB
	}
	return a.Chain.Delegation.Claim().Before(b.Chain.Delegation.Claim())
}

// labelled returns the records of the other gateways whose site has a label. The caller may append to it.
func (s *Service) labelled(name string) []*record.Record {
	summary := s.cfg.Registry.Summary()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.indexed != summary {
		s.indexed, s.byLabel = summary, make(map[string][]*record.Record)
		for _, r := range s.cfg.Registry.Find(func(r *record.Record) bool { return !s.isSelf(r) && !r.Leaf() }) {
			s.byLabel[label(r)] = append(s.byLabel[label(r)], r)
		}
	}
	return slices.Clip(s.byLabel[name])
}

func (s *Service) isSelf(r *record.Record) bool { return r.ID == s.cfg.Self.ID }
