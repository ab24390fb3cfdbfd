package command

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// maxFlows bounds the verdicts that one meshd policy test asks for.
const maxFlows = 4096

// flowsBetween returns sample flows from src to dst, each of which is an address, a gateway or a site.
//
// meshd policy test cannot try every address of a site, and need not. A verdict can change only at a boundary, which is
// the first address of a route or of a rule's prefix, or the first address after that prefix. For example, a site with
// 10.1.0.0/16 and a rule for 10.1.5.0/24 is tested with 10.1.0.1, 10.1.5.0 and 10.1.6.0.
//
// The flows use these addresses, and the overlay addresses, which are the gateways' own addresses in the mesh.
// Together the flows match every rule of the policy that applies between src and dst, to that port.
func flowsBetween(s ctl.Status, policy, src, dst string, port uint16) (flows []core.Flow, _ error) {
	// The ACL applies to a prefix of a site also if the host routes it, and not the mesh.
	s.Routes = slices.Clip(s.Routes)
	for _, r := range s.HostRouted {
		s.Routes = append(s.Routes, core.RouteStatus{Prefix: r.Prefix, Site: r.Site})
	}
	var routes []netip.Prefix
	for _, r := range s.Routes {
		routes = append(routes, r.Prefix)
	}
	boundaries := core.PolicyBoundaries(policy, port, routes...)
	sources, sourceGateways, badSource := hostAddresses(s, boundaries, src)
	destinations, destinationGateways, badDestination := hostAddresses(s, boundaries, dst)
	if err := errors.Join(badSource, badDestination); err != nil {
		return nil, err
	}
	for _, ends := range []struct{ from, to []netip.Addr }{
		{sources, destinations},
		{sources, destinationGateways},
		{sourceGateways, destinations},
		{sourceGateways, destinationGateways},
	} {
		for _, from := range ends.from {
			for _, to := range ends.to {
				gatewayToItself := from == to && slices.Contains(sourceGateways, from)
				if from.Is4() == to.Is4() && !gatewayToItself {
					flows = append(flows, core.Flow{From: from, To: to})
				}
			}
			if len(flows) > maxFlows {
				return nil, cli.Hint(fmt.Errorf("%s and %s need more than %d tests", src, dst, maxFlows), "give an address for one of them")
			}
		}
	}
	if flows != nil {
		return flows, nil
	}
	return nil, cli.Hint(fmt.Errorf("%s and %s have no address family in common", src, dst), "meshd routes lists the prefixes of each site")
}

// hostAddresses returns the addresses to test for word. If word is an address, that address is the only host.
// Otherwise word names a site or one of its gateways. hosts are then the first host address of each route of the site,
// and the boundaries within these routes. overlays are the overlay addresses of the site's gateways.
func hostAddresses(s ctl.Status, boundaries []netip.Addr, word string) (hosts, overlays []netip.Addr, _ error) {
	if addr, err := netip.ParseAddr(word); err == nil {
		return []netip.Addr{addr.Unmap()}, nil, nil
	}
	site, err := meshResolver(s).site(strings.TrimPrefix(word, "site:")) // a rule names a site as site:NAME
	if err != nil {
		return nil, nil, err
	}
	var own []netip.Prefix
	for _, r := range s.Routes {
		if r.Site == site {
			own = append(own, r.Prefix)
		}
	}
	for _, addr := range boundaries {
		if !slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Contains(addr) }) {
			continue
		}
		r := longestRoute(s, addr)
		if addr == r.Prefix.Addr() && !r.Prefix.IsSingleIP() { // no host has the network address
			addr = addr.Next()
			r = longestRoute(s, addr)
		}
		if r.Site == site { // a more specific route may lead to another site
			hosts = append(hosts, addr)
		}
	}
	for _, g := range meshGateways(s) {
		if g.Site == site {
			overlays = append(overlays, g.Overlay)
		}
	}
	// Leaves are not listed as gateways. For a site of leaves, Example has the overlay address of one leaf, followed by
	// that leaf's pool address.
	for _, l := range s.LeafSites {
		if l.Site == site && overlays == nil {
			overlays = l.Example[:1]
			hosts = append(hosts, l.Example[1:]...)
		}
	}
	if hosts == nil && overlays == nil {
		return nil, nil, unknownEndpoint(word)
	}
	slices.SortFunc(hosts, netip.Addr.Compare)
	return slices.Compact(hosts), overlays, nil
}

// unknownEndpoint is the error for a SRC or DST that stands for no address.
func unknownEndpoint(word string) error {
	if isClientName(word) {
		return clientNameError(word)
	}
	return cli.Hint(cli.Usage(fmt.Errorf("%q: want an address, a gateway, or a site that has a member now", word)),
		"meshd status lists sites and gateways; for a site of ephemeral members, start a member first")
}

// longestRoute returns the longest prefix match for addr, or the zero value if no route contains addr.
func longestRoute(s ctl.Status, addr netip.Addr) (longest core.RouteStatus) {
	for _, r := range s.Routes {
		if r.Prefix.Contains(addr) && r.Prefix.Bits() > longest.Prefix.Bits() {
			longest = r
		}
	}
	return longest
}
