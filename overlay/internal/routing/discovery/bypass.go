package discovery

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// A peer's endpoint may lie in a prefix that is routed into the mesh: the peer has one interface, in the LAN that it
// announces, or its provider uses addresses that a site uses too. The gateway's own packets to that endpoint would
// loop into the overlay. So the endpoint gets a bypass route: the route that the endpoint would have without the mesh,
// or a route through another uplink (package uplink).

// bypassInterval is how soon bypass routes follow the routes of the host.
const bypassInterval = time.Second

// UpdateBypass installs the bypass routes, and probes the peers whose route has changed.
func (s *Service) UpdateBypass(ctx context.Context) {
	inside := s.endpointsInsideMesh()
	facts := s.cfg.Host.Facts()
	changed, err := s.cfg.Host.SetBypass(ctx, facts, inside, s.prefixesAround(inside))
	if ctx.Err() != nil || errors.Is(err, hostnet.ErrClosed) {
		return
	}
	fails := err != nil
	if s.bypassFails.Swap(fails) != fails && !changed {
		s.cfg.Listener.BypassChanged() // ExpectsBypass has another result
	}
	if changed {
		// An endpoint with another route may need another source address, and may have become reachable.
		before, after := hostRoutes(facts.Bypass), hostRoutes(s.cfg.Host.Facts().Bypass)
		rerouted := func(a netip.Addr) bool { return before[a.Unmap()] != after[a.Unmap()] }
		s.cfg.Port.ResetSources(rerouted)
		s.probeRerouted(rerouted)
		s.cfg.Listener.BypassChanged()
		s.seedsChanged.Fire() // more seeds may be usable
	}
	s.cfg.Report.WarnIf(check.BypassRoutes,
		"gateways with an endpoint inside a prefix of the mesh may be unreachable; fix: ip route add THEIR-ADDRESS via ROUTER", err)
}

// ExpectsBypass reports whether the next UpdateBypass gives a validated endpoint or a seed its bypass route.
func (s *Service) ExpectsBypass(e netip.AddrPort) bool {
	rules := s.rules()
	addr := e.Addr().Unmap()
	hasRoute := len(s.cfg.Host.Facts().BypassTo(cidr.Host(addr))) > 0
	return hasRoute && !s.bypassFails.Load() && rules.plausible(e, true) && s.needsBypass(rules, addr)
}

// needsBypass reports whether an address lies in a granted prefix. On a managed host, the prefixes of former members have
// unreachable routes, which need a bypass too.
func (s *Service) needsBypass(r rules, a netip.Addr) bool {
	return r.insideMesh(a) || s.cfg.Host.Managed() && s.cfg.Registry.OnceGranted(a)
}

// probeRerouted updates and probes the candidates of each peer that has an endpoint for which rerouted is true.
func (s *Service) probeRerouted(rerouted func(netip.Addr) bool) {
	for _, r := range s.cfg.Registry.All() {
		endpoints := slices.Concat(s.EndpointsOf(r), s.seenAt(r.ID))
		if slices.ContainsFunc(endpoints, func(e netip.AddrPort) bool { return rerouted(e.Addr()) }) {
			s.UpdateCandidates(r)
			s.cfg.Prober.ProbeUnreachable(r.ID)
		}
	}
}

// seenAt returns a gateway's last validated endpoint and the source of its last introduction, if it has them.
func (s *Service) seenAt(id trust.GatewayID) (out []netip.AddrPort) {
	validated, source, _ := s.cfg.Peers.EndpointsOf(id)
	for _, e := range [...]netip.AddrPort{validated, source} {
		if e.IsValid() {
			out = append(out, e)
		}
	}
	return out
}

// endpointsInsideMesh returns the addresses of peers and seeds that need a bypass route, ascending. Those are the
// plausible endpoints in a granted prefix. The endpoints that a record merely claims must also pass the rate limit for
// new private addresses (Service.admitted).
func (s *Service) endpointsInsideMesh() []netip.Addr {
	rules := s.rules()
	found := make(map[netip.Addr]bool)
	inside := func(a netip.Addr) bool { return s.needsBypass(rules, a) }
	add := func(e netip.AddrPort, trusted bool) {
		if a := e.Addr().Unmap(); rules.plausible(e, trusted) && inside(a) {
			found[a] = true
		}
	}
	for _, r := range s.cfg.Registry.All() {
		if r.ID == s.cfg.Self.ID || r.Left || s.cfg.Revocations.Revoked(r.Chain) {
			continue
		}
		// The rate limit is consulted only for a record that has an endpoint inside the mesh.
		if slices.ContainsFunc(s.EndpointsOf(r), func(e netip.AddrPort) bool { return inside(e.Addr().Unmap()) }) {
			for _, e := range s.admitted(r) {
				add(e, false)
			}
		}
		for _, e := range s.seenAt(r.ID) {
			add(e, true)
		}
	}
	for _, e := range s.RemoteSeeds() {
		add(e, true)
	}
	return slices.SortedFunc(maps.Keys(found), netip.Addr.Compare)
}

// prefixesAround returns the peers' prefixes that contain one of the sorted addresses. These prefixes get bypass routes
// too, so that a new gateway in such a prefix gets answers before its endpoint is known here.
func (s *Service) prefixesAround(inside []netip.Addr) (out []netip.Prefix) {
	if len(inside) == 0 {
		return nil
	}
	for _, r := range s.cfg.Registry.All() {
		for _, route := range r.Routes {
			p := route.Prefix.Masked()
			// If any address lies in p, then so does the first address at or after the start of p.
			first, _ := slices.BinarySearchFunc(inside, p.Addr(), netip.Addr.Compare)
			containsAddress := first < len(inside) && p.Contains(inside[first])
			if r.ID != s.cfg.Self.ID && containsAddress && !slices.Contains(out, p) {
				out = append(out, p)
			}
		}
	}
	return out
}

// hostRoutes indexes the bypass routes to single addresses.
func hostRoutes(routes []hostnet.BypassRoute) map[netip.Addr]hostnet.BypassRoute {
	out := make(map[netip.Addr]hostnet.BypassRoute, len(routes))
	for _, r := range routes {
		if r.To.IsSingleIP() {
			out[r.To.Addr()] = r
		}
	}
	return out
}
