package router

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// After release 0.5.0, a gateway drops the packets of the mesh that would leave unencrypted through an uplink (fw.Egress).
// Before an upgrade, this file warns of three set-ups that rely on such packets:
//
//   - A policy routing rule gives the packets for other sites a default route, such as that of a private line.
//   - A pushed route, which the host has learned from the uplink's network, leads to a prefix of the mesh.
//   - DNAT sends the packets from other sites to a private address behind the default router.
//
// In each case, a static route for the destination tells the gateway that the path is intended, and the packets still pass.

// listedPrefixes is how many prefixes a warning names. The warning counts the others.
const listedPrefixes = 8

// OlderGateway describes a running gateway of release 0.5.0 or older.
type OlderGateway struct {
	Link     string         // the overlay interface
	Attached []string       // the interfaces of OpenVPN and WireGuard peers
	Remote   []netip.Prefix // the prefixes of other sites, and the overlay addresses

	// Announced and Granted are the prefixes of this site, with their addresses on the host.
	Announced, Granted []netip.Prefix

	Warnings []string // as in the gateway's status
}

// EgressWarnings names the packets that the gateway sends through an uplink now, and that this release drops.
// The function only reads the host.
func EgressWarnings(g OlderGateway) (warnings []string) {
	rules, rulesErr := hostnet.DefaultRules(g.Link, cidr.Sorted(g.Remote))
	for _, r := range rules {
		warnings = append(warnings, fmt.Sprintf("after the restart, packets for %s are dropped "+
			"where routing rule %d gives them a default route; "+
			"if that route is a private line to other sites, add a route for each of their prefixes to table %d; otherwise run: %s",
			textfmt.List(r.Prefixes, listedPrefixes), r.Priority, r.Table, r.Fix))
	}
	facts, factsErr := hostnet.ReadFacts(g.Link)
	warnings = append(warnings, pushedRouteWarnings(facts, g)...)
	targets, complete, dnatErr := fw.DNATTargets(g.Link)
	warnings = append(warnings, dnatWarnings(facts, g, targets, complete)...)
	if err := errors.Join(rulesErr, factsErr, dnatErr); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		warnings = append(warnings, fmt.Sprintf("cannot tell which packets are dropped after the restart: %v", err))
	}
	return warnings
}

// egressAfterRestart returns the parts of fw.Egress that the warnings depend on.
func egressAfterRestart(facts hostnet.Facts, g OlderGateway) fw.Egress {
	e := fw.Egress{Uplinks: hostnet.Links(facts.AllUplinks()), Mesh: cidr.Normalize(g.Remote), Own: cidr.Normalize(g.Announced)}
	e.IntoSite, _ = uplinksIntoSite(facts, g.Announced, g.Granted)
	return e
}

// pushedRouteWarnings names the pushed routes that packets of the mesh may take.
func pushedRouteWarnings(facts hostnet.Facts, g OlderGateway) (warnings []string) {
	e := egressAfterRestart(facts, g)
	routes := slices.Concat(facts.SpecificRoutes(everywhere[0]), facts.SpecificRoutes(everywhere[1])) // all but the default routes
	for _, r := range routes {
		if !facts.IsPushed(r, e.Uplinks) {
			continue
		}
		// If the operator has added the same route as a static route, the packets still pass.
		hasStaticTwin := slices.ContainsFunc(routes, func(other hostnet.HostRoute) bool {
			return other.Prefix == r.Prefix && other.Interface == r.Interface && isOperatorRoute(facts, other, e.Uplinks)
		})
		toOtherSite := slices.ContainsFunc(e.Mesh, r.Prefix.Overlaps)
		// Packets for this site may take an uplink that leads into the site, as at a gateway beside the site's router.
		toThisSite := slices.ContainsFunc(e.Own, r.Prefix.Overlaps) && !slices.Contains(e.IntoSite, r.Interface)
		// An older gateway does not report prefixes that are granted to other sites but not announced. Any route for a private
		// network outside this site might cover such a prefix, so that route gets a warning too.
		mayCoverGrant := cidr.CoveredBy(r.Prefix, site.Private) && !r.Prefix.IsSingleIP() && !cidr.CoveredBy(r.Prefix, g.Granted)
		mayCarryMeshPackets := toOtherSite || toThisSite || mayCoverGrant
		if mayCarryMeshPackets && !hasStaticTwin {
			warnings = append(warnings, fmt.Sprintf("after the restart, packets of the mesh are dropped where they take the route %v, "+
				"because the network of an uplink has pushed that route; if the route is intended, add it as a static route, also at boot", r))
		}
	}
	return warnings
}

// dnatWarnings names the DNAT targets whose packets will be dropped. Such a target is a private address of another host, to
// which only a default route leads, on an uplink that does not lead into the site.
// complete says that targets has the targets of all DNAT rules. Otherwise dnatWarnings adds a general warning.
func dnatWarnings(facts hostnet.Facts, g OlderGateway, targets []netip.Addr, complete bool) (warnings []string) {
	e := egressAfterRestart(facts, g)
	outOfSite := slices.DeleteFunc(facts.AllUplinks(), func(r hostnet.HostRoute) bool { return slices.Contains(e.IntoSite, r.Interface) })
	var dropped []netip.Prefix
	for _, target := range targets {
		p := cidr.Host(target)
		isNotPushed := func(r hostnet.HostRoute) bool { return !facts.IsPushed(r, e.Uplinks) }
		// The packets pass if a connected network, a route of the operator or the mesh leads to the target.
		hasRoute := slices.ContainsFunc(facts.SummaryRoutes(p), isNotPushed) || cidr.CoveredBy(p, e.Mesh)
		isOwnAddress := slices.ContainsFunc(hostAddresses(facts), func(a fw.Subnet) bool { return a.Prefix == p })
		hasDefault := slices.ContainsFunc(outOfSite, func(r hostnet.HostRoute) bool { return r.Prefix.Contains(target) })
		if cidr.CoveredBy(p, site.Private) && hasDefault && !hasRoute && !isOwnAddress {
			dropped = append(dropped, p)
		}
	}
	const text = "after the restart, packets from other sites that DNAT sends to %s are dropped where they take a default route; " +
		"if such a host is behind the default router, add a static route for that host"
	if len(dropped) > 0 {
		warnings = append(warnings, fmt.Sprintf(text, textfmt.List(dropped, listedPrefixes)))
	}
	if !complete && len(outOfSite) > 0 {
		warnings = append(warnings, fmt.Sprintf(text, "a private address")+"; meshd cannot read the targets of all DNAT rules")
	}
	return warnings
}
