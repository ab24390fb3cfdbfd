// Package names publishes the host names of this site and resolves those of all sites, as HOST.SITE.MESH.internal
// (docs/dns.md).
//
// A gateway's signed record has the SHA-256 of its zone. Other gateways fetch the zone when a query first needs it, so
// names cost nothing where they are not used. The names in a zone are relative to the site in the certificate, and
// only addresses within the certificate's grants count.
//
// All other questions are forwarded, by one mechanism with one cache: to the gateways of the site that has the name or is
// granted its domain, to an exit node, or to the upstream servers of this gateway (docs/dns.md).
//
// # Terms
//
//	TERM            MEANING
//	zone            the host names that one gateway publishes
//	granted domain  a DNS domain in a gateway's certificate, for which the DNS servers of that gateway's site answer
//	other name      a name outside MESH.internal, the reverse zones of the mesh and the granted domains
//	upstream server a DNS server that resolves other names for this gateway
//	final answer    an answer with the code NOERROR or NXDOMAIN
//
// A query enters at [Service.Answer] (server.go). resolve.go finds the authority of the name and follows aliases.
// ask_gateways.go and upstream.go send the query on to gateways or servers, by the retry rules of forward.go.
// delegate.go and exit.go answer the queries of other gateways.
package names

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const (
	// queryTimeout bounds the work on one query. Stub resolvers give up after 5 s (RES_TIMEOUT in resolv.conf(5)).
	queryTimeout = 4 * time.Second
	// checkInterval is the pause of RunChecks, and recheckInterval its pause while a server does not answer.
	checkInterval   = time.Minute
	recheckInterval = 5 * time.Second
	// minCheckInterval limits the probes that failed queries cause.
	minCheckInterval = time.Second
)

// Routes is the part of reconcile.Reconciler that knows to which gateway an address belongs.
type Routes interface {
	Owner(netip.Addr) (trust.GatewayID, bool)
	Routes() []netip.Prefix
	Site() *site.Model
}

// LocalHost is the part of router.Host that knows the interfaces.
type LocalHost interface {
	Admits(netip.Addr) bool
	LANAddresses([]netip.Prefix) []netip.Addr
}

// ACL is the part of acl.Service that knows what a member may reach through this gateway.
type ACL interface {
	PermitsInternet(*record.Record) bool
	PermitsQuery(trust.GatewayID) bool
	PermitsHost(*record.Record, netip.Addr) bool
}

// Config has the dependencies and settings of a Service.
type Config struct {
	Self     *state.Identity
	Report   *telemetry.Reporter
	Registry Registry
	Policies Policies
	Peers    interface{ Alive(trust.GatewayID) bool } // peers.Table
	API      *peerapi.API
	Streams  peerapi.Streams
	Routes   Routes
	Host     LocalHost
	ACL      ACL
	// Find makes the gateways for a site or a DNS name peers of a leaf. Nil for other members.
	Find func(ctx context.Context, host string)

	Map          meshtypes.PrefixMap
	Settings     meshtypes.Names    // the initial value of Set
	Accept       []meshtypes.Import // the initial value of SetImports: the domains of other sites that this gateway accepts
	ResolverFile string             // the host's resolv.conf(5); empty: none
	// As in overlay.Config.
	Strict, OfferExit bool
	ExitNode          string
	ExitFallbacks     []string
	// ActiveExitNode returns the site that is in use in place of ExitNode. It may be nil.
	ActiveExitNode func() string
}

// Service is the publisher and the resolver of a gateway. Safe for concurrent use.
type Service struct {
	cfg              Config
	domain           string // MESH.internal, with the final dot
	cache            cache
	pipelineRequests chan pipelineRequest        // requests for a stream, which RunPipelines answers
	recheck          loop.Trigger                // wakes RunChecks
	table            atomic.Pointer[domainTable] // the last result of domains
	changes          atomic.Uint64               // an increment makes domains rebuild the table

	leakProbe atomic.Pointer[leakProbe] // the latest probe of checkLeak

	mu         sync.Mutex // guards all below
	settings   meshtypes.Names
	accept     []meshtypes.Import
	addrs      []netip.Addr       // this gateway's addresses in its LANs, if they are published
	rules      string             // the result of Policies.QueryDigest for own
	builtFor   *trust.Certificate // the certificate for which own was built; nil if own is out of date
	own        *zone              // the zone that this gateway publishes
	previous   *zone              // the zone before own, for peers that do not have the newest record yet
	fetched    map[trust.GatewayID]*fetchedZone
	forwarders map[forwarder]*forwarderState
	probed     map[probeTarget]string      // the states of the servers at the last checkServers
	byLabel    map[string][]*record.Record // the other gateways, by the label of their site
	indexed    [32]byte                    // the summary of the registry when byLabel was built
}

// New returns a Service.
func New(cfg Config) *Service {
	s := &Service{
		cfg:              cfg,
		domain:           cfg.Self.Root.Genesis.Name + ".internal.",
		pipelineRequests: make(chan pipelineRequest),
		recheck:          loop.NewTrigger(),
		own:              new(zone),
		previous:         new(zone),
		fetched:          make(map[trust.GatewayID]*fetchedZone),
		forwarders:       make(map[forwarder]*forwarderState),
	}
	s.Set(cfg.Settings)
	s.SetImports(cfg.Accept)
	return s
}

// RunChecks keeps the findings about domains and DNS servers current, until ctx ends.
func (s *Service) RunChecks(ctx context.Context) error {
	for {
		// Rebuild the domain table and its findings, because certificates expire and the host's search list changes.
		s.changes.Add(1)
		s.domains()
		s.checkDomains()
		pause := checkInterval
		if s.checkServers(ctx) {
			pause = recheckInterval
		}
		if s.checkExits(ctx) {
			pause = recheckInterval
		}
		s.checkLeak(ctx, s.leakTargets())
		// Failed queries fire recheck, so without this pause they could cause a flood of probes.
		sendsProbes := len(serversOf(s.currentSettings())) > 0 || s.cfg.ExitNode != ""
		if sendsProbes && !loop.Sleep(ctx, minCheckInterval) {
			return nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-s.recheck:
		case <-time.After(loop.Coarse(pause)):
		}
	}
}

// Domain returns MESH.internal.
func (s *Service) Domain() string { return strings.TrimSuffix(s.domain, ".") }

// IsLocal reports whether an address is at this site: in a grant or a mapped LAN of this gateway, its overlay address, or
// its address in the tunnel of an attached peer.
func (s *Service) IsLocal(a netip.Addr) bool {
	return holds(s.self(), s.cfg.Map.ToMesh(a)) ||
		slices.ContainsFunc(s.cfg.Routes.Site().Attachments, func(tunnel site.Attachment) bool { return slices.Contains(tunnel.Local, a) })
}

// self returns a substitute for this gateway's record, with only the ID, the certificate chain and the overlay address.
// The real record is up to a second behind the names and the certificate.
func (s *Service) self() *record.Record {
	return &record.Record{ID: s.cfg.Self.ID, Chain: s.cfg.Self.Chain(), Overlay: s.cfg.Self.Overlay}
}

// holds reports whether an address is a gateway's overlay address or lies in its grants. Only then may the gateway name the address.
func holds(r *record.Record, a netip.Addr) bool {
	return a == r.Overlay || slices.ContainsFunc(r.Chain.Certificate.Grants, func(g trust.Grant) bool { return cidr.Covers(g.Prefix, cidr.Host(a)) })
}

func (s *Service) isSelf(r *record.Record) bool { return r.ID == s.cfg.Self.ID }
