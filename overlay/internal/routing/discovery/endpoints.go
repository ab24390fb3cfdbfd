package discovery

import (
	"net"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Endpoints returns the addresses at which peers may reach this gateway, for its record. The most promising address
// comes first (see rank).
func (s *Service) Endpoints() []netip.AddrPort {
	local := s.cfg.Host.Candidates()
	sources := s.uplinkSources(local)
	// Leave out the addresses in this gateway's own granted prefixes and mapped LANs, because they are unreachable from
	// outside. The exception is the address of an uplink, as on a gateway with one interface. If no address remains,
	// all addresses are kept.
	outer := slices.DeleteFunc(slices.Clone(local), func(a netip.Addr) bool {
		if slices.Contains(sources, a) {
			return false
		}
		return slices.ContainsFunc(s.cfg.Self.Granted(), func(p netip.Prefix) bool { return p.Contains(s.cfg.Map.ToMesh(a)) })
	})
	if len(outer) > 0 {
		local = outer
	}
	ofOwnNames := s.resolver.addrs(false)
	configured := slices.Concat(s.cfg.Endpoints, ofOwnNames, s.mapped()) // mapped is the port mapping on the router.
	s.reachable.Store(isReachable(configured, sources))
	return rank(configured, sources, agreed(s.cfg.Peers.Reflexive()), local, s.port)
}

// Reachable reports whether the last result of Endpoints had a public address that needs no hole punching.
func (s *Service) Reachable() bool { return s.reachable.Load() }

// isReachable reports whether a configured endpoint or the address of an uplink is public. A host with IPv4 behind a NAT
// does not count by its IPv6 address, because such a router has a firewall too.
func isReachable(configured []netip.AddrPort, sources []netip.Addr) bool {
	if slices.ContainsFunc(sources, netip.Addr.Is4) {
		sources = slices.DeleteFunc(slices.Clone(sources), netip.Addr.Is6)
	}
	return slices.ContainsFunc(sources, IsPublic) || slices.ContainsFunc(configured, func(e netip.AddrPort) bool { return IsPublic(e.Addr()) })
}

// IsPublic reports whether an address means the same host in all networks.
func IsPublic(a netip.Addr) bool { return a.IsGlobalUnicast() && !isPrivate(a) }

// rank orders endpoints by how likely peers can reach them: configured ones, the local addresses among the uplink
// sources, reflexive addresses, and the other local addresses. It returns as many as fit into a record.
func rank(configured []netip.AddrPort, sources []netip.Addr, reflexive []netip.AddrPort, local []netip.Addr, port uint16) []netip.AddrPort {
	var out []netip.AddrPort
	add := func(e netip.AddrPort) {
		if len(out) < record.MaxEndpoints && !slices.Contains(out, e) {
			out = append(out, e)
		}
	}
	for _, e := range configured {
		add(e)
	}
	for _, a := range sources {
		if slices.Contains(local, a) {
			add(netip.AddrPortFrom(a, port))
		}
	}
	for _, e := range reflexive {
		add(e)
	}
	for _, a := range local {
		add(netip.AddrPortFrom(a, port))
	}
	return out
}

// agreed returns the reflexive addresses that at least two peers report, or the only report if there is just one.
// Behind a symmetric NAT, each peer sees another address, which is of no use to the other peers.
func agreed(reflexive map[trust.GatewayID]netip.AddrPort) []netip.AddrPort {
	votes := make(map[netip.AddrPort]int)
	for _, a := range reflexive {
		votes[a]++
	}
	var out []netip.AddrPort
	for a, n := range votes {
		if n >= 2 || len(reflexive) == 1 {
			out = append(out, a)
		}
	}
	slices.SortFunc(out, netip.AddrPort.Compare)
	return out
}

// maxRouteLookups bounds the peers, and the routers, whose route uplinkSources looks up.
const maxRouteLookups = 8

// uplinkSources returns the source addresses of packets to other sites. local has the addresses of the host.
//
// For an address family with a default route, the result has the source address towards the internet (hostnet.Outside).
// A host without a default route, as on a campus, has routes to its peers or at least to a router. For such a family,
// the result has the source addresses towards a few peers and routers.
func (s *Service) uplinkSources(local []netip.Addr) []netip.Addr {
	if s.cfg.Virtual { // The host's routes do not apply, so each public address counts as an uplink.
		return slices.DeleteFunc(slices.Clone(local), func(a netip.Addr) bool { return isPrivate(a) || a.IsLoopback() })
	}
	sources := slices.DeleteFunc(sourcesTo(hostnet.Outside[:]...), netip.Addr.IsLinkLocalUnicast)
	if len(sources) == len(hostnet.Outside) { // Both address families have a default route.
		return sources
	}
	// One address family may have a default route while the other has none.
	familyHasSource := func(a netip.Addr) bool {
		return slices.ContainsFunc(sources, func(source netip.Addr) bool { return source.Is4() == a.Is4() })
	}
	var peerAddrs []netip.Addr
	rules := s.rules()
	for _, e := range slices.Concat(s.cfg.Peers.ValidatedEndpoints(), s.Seeds()) {
		// rules.usable leaves out the addresses that are routed through the overlay.
		if a := e.Addr().Unmap(); rules.usable(e, true) && !familyHasSource(a) {
			peerAddrs = append(peerAddrs, a)
		}
	}
	routers := slices.DeleteFunc(s.cfg.Host.Facts().Routers(), familyHasSource)
	slices.SortFunc(peerAddrs, netip.Addr.Compare)
	peerAddrs = slices.Compact(peerAddrs)
	destinations := slices.Concat(peerAddrs[:min(len(peerAddrs), maxRouteLookups)], routers[:min(len(routers), maxRouteLookups)])
	more := sourcesTo(destinations...)
	return append(sources, slices.DeleteFunc(more, netip.Addr.IsLinkLocalUnicast)...)
}

// lookupPort is overlay.DefaultPort, for routing rules that match the destination port.
const lookupPort = 17946

// sourcesTo returns the source addresses that the kernel selects for those destinations that have a route. The
// lookup is that of this process, so it honours routing rules, marks, VRFs and VPNs.
func sourcesTo(addrs ...netip.Addr) []netip.Addr {
	var out []netip.Addr
	for _, to := range addrs {
		// Connecting a UDP socket looks up the route and sends nothing.
		c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, lookupPort)))
		if err != nil {
			continue
		}
		if local, ok := c.LocalAddr().(*net.UDPAddr); ok {
			if from := local.AddrPort().Addr().Unmap(); !slices.Contains(out, from) {
				out = append(out, from)
			}
		}
		_ = c.Close() // nothing was sent
	}
	return out
}
