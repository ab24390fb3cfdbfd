package plan

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// warnOfManualRoutes warns of the routes that unmanaged routers need, for each such site that has new nodes. If neither
// meshd nor OpenVPN connects a site, only the administrator of the routers can add these routes. Without them the
// installation completes, and then the smoke test fails.
func (d *decider) warnOfManualRoutes() {
	if d.inv.Cluster.CNI.Mode != inventory.CNIRoutes || len(d.out.PodBlocks) < 2 {
		return
	}
	for _, s := range d.inv.Sites {
		block, hasBlock := d.out.PodBlocks[s.Name]
		if s.Mesh != inventory.MeshNone || !hasBlock {
			continue
		}
		var routes []string
		isNew := d.earlier == nil
		for _, h := range d.inv.Nodes() {
			if r := d.out.NodeRanges[h.Name]; h.Site == s.Name && r.IsValid() {
				routes = append(routes, fmt.Sprintf("ip route add %s via %s", r, h.NodeIP))
				isNew = isNew || !d.earlier.NodeRanges[h.Name].IsValid()
			}
		}
		if !isNew {
			continue // the site has passed the smoke test
		}
		var others []string
		for _, t := range d.inv.Sites {
			if b, ok := d.out.PodBlocks[t.Name]; ok && t.Name != s.Name {
				others = append(others, fmt.Sprintf("%s the same next hop as %s", b, lan(t)))
			}
		}
		d.warn(fmt.Sprintf("site %s has mesh: none, so your own routers must route the pod ranges; kubeinit cannot configure them", s.Name),
			fmt.Sprintf("on the router of site %s: %s; and give %s; on the routers of the other sites give %s the same next hop as %s; or connect the sites with meshd",
				s.Name, strings.Join(routes, " && "), strings.Join(others, ", "), block, lan(s)))
	}
}

// routedSites decides which LANs can answer a pod's own address. That is so if the site's gateway is the default router
// of its hosts, or if the administrator routes the pod ranges, as warnOfManualRoutes demands. A site whose default routes
// are not known keeps its earlier decision.
func (d *decider) routedSites() {
	for _, s := range d.inv.Sites {
		known, routed := d.gatewayIsRouter(s)
		if !known {
			routed = d.earlier != nil && slices.Contains(d.earlier.RoutedSites, s.Name)
		}
		if s.Mesh == inventory.MeshNone {
			routed = len(d.out.PodBlocks) > 1 && d.out.PodBlocks[s.Name].IsValid()
		}
		if routed && s.Mesh != inventory.MeshNode {
			d.out.RoutedSites = append(d.out.RoutedSites, s.Name)
		}
	}
}

// gatewayIsRouter reports whether the hosts of a site use the site's gateway as their default router. isRouter is false
// if a host has a default route to another router in the site's LANs, and that result is always known. Otherwise the
// result is known only if a default route was seen and, in an existing cluster, the facts of all the site's hosts were read.
func (d *decider) gatewayIsRouter(s inventory.Site) (known, isRouter bool) {
	ours := []netip.Addr{s.Router.Address, s.NextHop, s.SecondNextHop}
	for _, name := range s.Gateways {
		ours = append(ours, d.inv.Host(name).NodeIP, d.inv.Host(name).SecondIP)
	}
	skipped := false
	for _, h := range d.inv.Hosts {
		if h.Site != s.Name {
			continue
		}
		facts, read := d.observed.Hosts[h.Name]
		skipped = skipped || !read
		for _, router := range facts.Routers {
			isInLAN := slices.ContainsFunc(s.Prefixes, func(p netip.Prefix) bool { return p.Contains(router) })
			if isInLAN && !slices.Contains(ours, router) {
				return true, false
			}
			known = true
		}
	}
	return known && (!skipped || d.earlier == nil), true
}

// lan names a site's network in messages.
func lan(s inventory.Site) string {
	if len(s.Prefixes) == 0 {
		return "site " + s.Name
	}
	return s.Prefixes[0].String()
}
