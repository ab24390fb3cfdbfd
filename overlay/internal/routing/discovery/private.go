package discovery

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// A host with a public address must not send packets for private addresses along its default route. They reach the provider,
// which takes them for a network scan and may lock the server. A peer that such a route does lead to, as on a campus, probes
// the public address of this host, and the source of that probe is then probed in return.

// The prober asks before every probe, so the result of a route lookup is reused. A managed host reports the changes of its routes.
const (
	routeCacheLifetime        = 2 * time.Second
	managedRouteCacheLifetime = 30 * time.Second
)

// cgnat is the shared address space of RFC 6598.
var cgnat = netip.MustParsePrefix("100.64.0.0/10")

// isUnroutable reports whether the internet has no route to an address. Unlike isPrivate, it is false for NAT64 addresses.
func isUnroutable(a netip.Addr) bool {
	return a.IsLinkLocalUnicast() || cidr.CoveredBy(cidr.Host(a), site.Special)
}

// outsideOf returns an address of the family of a that follows the default route.
func outsideOf(a netip.Addr) netip.Addr {
	return hostnet.Outside[slices.IndexFunc(hostnet.Outside[:], func(o netip.Addr) bool { return o.Is4() == a.Is4() })]
}

// hasPublicSource reports whether this host has a route to an address, and sends there from a public address.
func hasPublicSource(to netip.Addr) bool {
	return slices.ContainsFunc(sourcesTo(to), func(source netip.Addr) bool {
		return source.IsGlobalUnicast() && !isUnroutable(source)
	})
}

// LeavesByPublicDefault reports whether a is a private address to which this host would send by a public default route.
func LeavesByPublicDefault(a netip.Addr) bool {
	a = a.Unmap()
	return isUnroutable(a) && hasPublicSource(a) && !hostnet.HasSpecificRoute(a)
}

// routeCache has the recent results of route lookups. The zero value is empty.
type routeCache struct {
	mu      sync.Mutex
	began   time.Time
	results map[netip.Addr]bool
}

func (c *routeCache) get(a netip.Addr, lifetime time.Duration, lookUp func(netip.Addr) bool) bool {
	c.mu.Lock()
	if c.results == nil || time.Since(c.began) > lifetime {
		c.began, c.results = time.Now(), make(map[netip.Addr]bool)
	}
	results := c.results // clear drops this map, so a lookup from before a change is not kept
	result, known := results[a]
	c.mu.Unlock()
	if !known {
		result = lookUp(a)
		c.mu.Lock()
		results[a] = result
		c.mu.Unlock()
	}
	return result
}

func (c *routeCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.results = nil
}

// leaks reports whether packets to e would leave by a public default route although e is private. A seed that the operator
// has configured is exempt.
func (s *Service) leaks(e netip.AddrPort) bool {
	a := e.Addr().Unmap()
	return s.cfg.HostSocket && isUnroutable(a) && s.lookUpLeak(a) && !slices.Contains(s.ConfiguredSeeds(), e)
}

func (s *Service) lookUpLeak(a netip.Addr) bool {
	if !s.cfg.Host.Managed() {
		return s.routes.get(a, routeCacheLifetime, LeavesByPublicDefault)
	}
	if !s.InsideMesh(a) && !s.cfg.Registry.OnceGranted(a) {
		return s.routes.get(a, managedRouteCacheLifetime, LeavesByPublicDefault)
	}
	// The kernel would answer with the mesh's own route. A bypass route copies the route that the host has without the mesh.
	if !s.routes.get(outsideOf(a), managedRouteCacheLifetime, hasPublicSource) {
		return false
	}
	return !s.cfg.Host.OnLink(a) && len(s.cfg.Host.Facts().SummaryRoutes(cidr.Host(a))) == 0
}

// HostChanged forgets the results of route lookups.
func (s *Service) HostChanged() { s.routes.clear() }
