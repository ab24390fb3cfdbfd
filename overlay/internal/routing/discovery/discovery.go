// Package discovery finds endpoints: the candidates at which peers are probed, and those at which peers can reach
// this gateway. Its sources are records, introductions, reflexive addresses, DNS, NAT64 and port mapping.
//
// # Terms
//
//	TERM          MEANING
//	trusted       a seed or a validated endpoint, in contrast to an endpoint that a record merely claims
//	managed host  a host on which the mesh installs routes
//	bypass route  a route that keeps the packets to an endpoint out of the overlay (bypass.go)
package discovery

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/portmap"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Prober is the part of path.Prober that discovery controls.
type Prober interface {
	SetPeer(trust.GatewayID, []path.Candidate)
	SetTLSPaths(trust.GatewayID, []via.Path)
	ProbeUnreachable(trust.GatewayID)
	Moved()
}

// Port is the part of link.Port that discovery uses.
type Port interface {
	LocalPort() uint16
	TLSPath(netip.AddrPort) via.Path
	ResetSources(rerouted func(netip.Addr) bool)
}

// Listener receives the changes of a Service. The Service holds no lock during the calls. overlay/core/wiring.go implements it.
type Listener interface {
	// EndpointsChanged reports that a DNS name of this gateway or its port mapping has another address.
	EndpointsChanged()
	// BypassChanged reports new bypass routes: source addresses may differ, and more prefixes may be routable.
	BypassChanged()
	// Resumed reports the end of a suspend or a freeze, in which certificates and records may have expired.
	Resumed()
}

// Config is the configuration of a Service.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Activity    *loop.Activity
	Registry    Registry
	Revocations record.Revocations
	Peers       *peers.Table
	Host        router.Host
	Port        Port
	Prober      Prober
	Device      Device
	Listener    Listener

	Endpoints, Seeds         []netip.AddrPort                                             // as configured
	EndpointNames, SeedNames []string                                                     // valid for ParseHostPort
	LookupHost               func(ctx context.Context, host string) ([]netip.Addr, error) // nil: the host's resolver
	OutsideResolver          func(ctx context.Context, host string) ([]netip.Addr, error) // nil outside simulations; see outside.go
	// Upstream returns the configured DNS servers for public names. A managed host needs it.
	Upstream func() []netip.AddrPort

	Map meshtypes.PrefixMap // the 1:1 NAT between LAN prefixes and the prefixes that the mesh sees
	// NewMapper is NewPortMapper, or nil without port mapping.
	NewMapper func(portmap.Config) Mapper
	// Virtual is set if the program supplies the socket or the local addresses, so that the host's routes do not apply.
	Virtual bool
	// HostSocket says that the UDP port is a socket of the host, whose packets follow the host's routes.
	HostSocket bool
}

// Service is the endpoint discovery of a gateway. Its Run methods are independent loops.
type Service struct {
	cfg          Config
	port         uint16    // this gateway's UDP port
	started      time.Time // by the wall clock
	resolver     *resolver
	nat64        nat64
	mapper       Mapper            // nil without port mapping
	private      path.PrivateLimit // rate limit of the new private addresses of each peer
	routes       routeCache
	seedsChanged loop.Trigger
	reachable    atomic.Bool // see Reachable
	bypassFails  atomic.Bool // the last UpdateBypass has had an error
	uplinks      string      // the source addresses and default routes at the last CheckRoaming; used only there
}

// New returns a Service.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, port: cfg.Port.LocalPort(), resolver: newResolver(cfg), seedsChanged: loop.NewTrigger()}
	s.started = cfg.Self.Now()
	s.mapper = s.newMapper()
	if cfg.LookupHost == nil && cfg.Host.Managed() { // Only the resolver of such a host can depend on the tunnel.
		s.resolver.lookup = withFallback(systemLookup, s.outsideResolvers)
	}
	if cfg.OutsideResolver != nil {
		s.resolver.lookup = withFallback(s.resolver.lookup, func(context.Context) []lookupFunc { return []lookupFunc{cfg.OutsideResolver} })
	}
	return s
}

// refreshInterval is the mean interval at which the candidates of unreachable peers are recomputed. That is needed
// because the rate limit defers some candidates, and because the host's networks change.
const refreshInterval = time.Minute

// Run keeps the bypass routes and the candidates of unreachable peers up to date.
func (s *Service) Run(ctx context.Context) error {
	for {
		refresh := time.After(refreshInterval/2 + rand.N(refreshInterval))
		if !s.updateBypassUntil(ctx, refresh) {
			return nil
		}
		for _, r := range s.cfg.Registry.All() {
			if s.cfg.Peers.Knows(r.ID) && !s.cfg.Peers.Alive(r.ID) {
				s.UpdateCandidates(r)
			}
		}
	}
}

// updateBypassUntil updates the bypass routes of a managed host periodically, until stop fires. It returns false if ctx ends.
func (s *Service) updateBypassUntil(ctx context.Context, stop <-chan time.Time) bool {
	for {
		var again <-chan time.Time
		var resumed <-chan struct{} // fires when an idle gateway becomes active
		if s.cfg.Host.Managed() {
			s.UpdateBypass(ctx)
			var pause time.Duration
			pause, resumed = s.cfg.Activity.Extend(s.cfg.Activity.Poll(bypassInterval))
			again = time.After(pause)
		}
		select {
		case <-ctx.Done():
			return false
		case <-stop:
			return true
		case <-again:
		case <-resumed:
		}
	}
}
