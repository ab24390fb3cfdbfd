package plan

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// kubeinit's own pod network (CNIRoutes) uses plain routes without encapsulation. So the routers of each LAN must know
// where the pod ranges are. A site's gateway knows that, but kubeinit cannot configure the site's other routers.

// warnOfManualRoutes tells the operator which routes to add for each site with MeshNone that has new nodes. Neither
// meshd nor OpenVPN connects such a site, so only the administrator of its routers can add these routes. Without the
// routes the installation completes, and then the smoke test fails.
func (d *decider) warnOfManualRoutes() {
	if d.inv.Cluster.CNI.Mode != inventory.CNIRoutes || len(d.out.PodBlocks) < 2 {
		return
	}
	for _, s := range d.inv.Sites {
		block, hasBlock := d.out.PodBlocks[s.Name]
		if s.Mesh != inventory.MeshNone || !hasBlock {
			continue
		}
		var routes []string // to the pod ranges of this site's nodes
		isNew := d.earlier == nil
		for _, h := range d.inv.Nodes() {
			if r := d.out.NodeRanges[h.Name]; h.Site == s.Name && r.IsValid() {
				routes = append(routes, fmt.Sprintf("ip route add %s via %s", r, h.NodeIP))
				isNew = isNew || !d.earlier.NodeRanges[h.Name].IsValid()
			}
		}
		if !isNew {
			continue // the site has passed the smoke test with the same nodes
		}
		var others []string // advice for the routes to the blocks of the other sites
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

// routedSites decides which sites have LANs whose hosts can reply to a pod's own address. Pods reach all other LANs with
// their node's address. A site is routed if its gateway is the default router of its hosts. A site with MeshNone is routed
// if its administrator must add the routes anyway; see warnOfManualRoutes. A site with MeshNode has no LAN, and is never
// routed. A site whose default routes are not known keeps its earlier decision.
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

// gatewayIsRouter reports whether the hosts of a site use the site's gateway as their default router. The site's OpenVPN
// router and its next hop count as gateways. isRouter is meaningful only if known is true.
//
// One default route to another router in the site's LANs proves that the answer is no. The answer yes needs at least one
// observed default route. In an existing cluster it also needs the facts of all the site's hosts, because a host that was
// not read may use another router.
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
