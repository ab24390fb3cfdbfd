package preflight

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// checkOverlaps reports the routes that conflict with the cluster's addresses, such as a cloud network inside the pod range.
// It checks the kernel's routes on each host, and the routes and announcements of meshd. The rules are:
//
//   - No route may overlap a Service range.
//   - No route may overlap a pod range, except a route to this cluster's own pods. The facts do not say whose pods a route
//     leads to, so isForeignRoute and mayBeOwnPodRoute judge by the route's origin and by the state of the cluster.
//   - No directly connected network may overlap the LAN of another site.
//
// Hosts with the same overlap share one finding.
func (ck *checker) checkOverlaps() {
	type collision struct{ what, route string }
	found := make(map[collision][]string)
	var order []collision
	note := func(what string, route netip.Prefix, host string) {
		c := collision{what, route.String()}
		if found[c] == nil {
			order = append(order, c)
		}
		found[c] = append(found[c], host)
	}
	for i := range ck.inv.Hosts {
		h := &ck.inv.Hosts[i]
		f := ck.reports[h.Name].Facts
		if f == nil {
			continue
		}
		for _, r := range f.Routes {
			ck.findOverlaps(h, checkedRoute{prefix: r.Prefix, connected: r.Protocol == "kernel", foreign: ck.isForeignRoute(h, f, r)}, note)
		}
		if f.Mesh != nil {
			for _, r := range f.Mesh.Routes {
				ck.findOverlaps(h, checkedRoute{prefix: r.Prefix}, note)
			}
			for _, p := range f.Mesh.Announced {
				ck.findOverlaps(h, checkedRoute{prefix: p}, note)
			}
		}
	}
	for _, c := range order {
		hosts := slices.Compact(found[c])
		ck.add(check.RangeOverlap, SeverityError, hosts, fmt.Sprintf("%s overlaps the route to %s that %s has", c.what, c.route, list(hosts)),
			fmt.Sprintf("on %s: ip route show %s   # then remove the route, or choose another range in the inventory", hosts[0], c.route))
	}
}

// isForeignRoute reports whether a route of a host certainly leads to another network than this cluster's pod network.
func (ck *checker) isForeignRoute(h *inventory.Host, f *facts.Facts, r facts.Route) bool {
	onUplink := slices.ContainsFunc(f.Routes, func(d facts.Route) bool { return d.Prefix.Bits() == 0 && d.Device == r.Device })
	switch {
	case r.Protocol == meshProtocol || r.Protocol == strconv.Itoa(podnet.RouteProtocol) || r.Device == podnet.Bridge:
		return false // a route of meshd or of kubeinit's pod network
	case r.Protocol == "dhcp" || r.Protocol == "ra": // the host has learned the route from its LAN
		return true
	case onUplink && !r.Via.IsValid():
		return true // the network is directly on the interface of the default route
	case r.Protocol == "kernel":
		// On a host that kubeinit has installed with another CNI plug-in, the interface may belong to that plug-in.
		return !f.Ours || ck.inv.Cluster.CNI.Mode == inventory.CNIRoutes
	}
	// Any other route may lead to pods if kubeinit has worked on the host. Administrators also add routes to pods on
	// gateways, and at sites without meshd.
	s := ck.inv.Site(h.Site)
	siteHasMeshd := s != nil && (s.Mesh == inventory.MeshMeshd || s.Mesh == inventory.MeshNode)
	return !f.Ours && !h.Is(inventory.Gateway) && siteHasMeshd
}

// checkedRoute is a route of a host, as findOverlaps needs it.
type checkedRoute struct {
	prefix    netip.Prefix
	connected bool // the kernel has added the route for an address of the host
	foreign   bool // the result of isForeignRoute
}

// mayBeOwnPodRoute reports whether a host's route to p, a prefix in the pod range, can be for the pods of this cluster.
// Before the cluster exists, there are two such routes: a route that an administrator has prepared on a gateway which serves
// no other cluster, and a route that meshd has kept from a cluster that was reset.
func (ck *checker) mayBeOwnPodRoute(h *inventory.Host, p netip.Prefix) bool {
	preparedByHand := h.Is(inventory.Gateway) && ck.announcedManually() && !ck.gatewayIsShared
	return ck.clusterExists || preparedByHand || ck.isUnusedGrant(p)
}

// findOverlaps calls note for each range that a route of a host overlaps: the pod ranges, the Service ranges, and the LANs of
// other sites. Only a connected route conflicts with the LAN of another site, because any other route may lead to that site.
func (ck *checker) findOverlaps(h *inventory.Host, route checkedRoute, note func(what string, route netip.Prefix, host string)) {
	p := route.prefix
	// A default route overlaps every range, and link-local and multicast routes are never in conflict.
	if !p.IsValid() || p.Bits() == 0 || p.Addr().IsLinkLocalUnicast() || p.Addr().IsMulticast() {
		return
	}
	c := &ck.inv.Cluster
	for _, pods := range []netip.Prefix{c.PodSupernet, c.SecondPods} {
		if !pods.IsValid() || !pods.Overlaps(p) {
			continue
		}
		insidePods := pods.Contains(p.Addr()) && p.Bits() >= pods.Bits()
		isOwn := insidePods && !route.foreign && ck.mayBeOwnPodRoute(h, p)
		if !isOwn {
			note(fmt.Sprintf("podSupernet %s", pods), p, h.Name)
		}
	}
	for _, services := range []netip.Prefix{c.ServiceSubnet, c.SecondServices} {
		if services.IsValid() && services.Overlaps(p) {
			note(fmt.Sprintf("serviceSubnet %s", services), p, h.Name)
		}
	}
	if !route.connected {
		return
	}
	for _, s := range ck.inv.Sites {
		for _, lan := range s.Prefixes {
			if s.Name != h.Site && lan.Overlaps(p) {
				what := "LAN"
				if s.Mesh == inventory.MeshNode {
					what = "address"
				}
				note(fmt.Sprintf("the %s %s of site %s", what, lan, s.Name), p, h.Name)
			}
		}
	}
}

// meshProtocol marks the routes of meshd (rtm_protocol; overlay/internal/host/hostnet).
const meshProtocol = "109"

// isUnusedGrant reports whether meshd routes the prefix p to a gateway that announces p but does not use it. A grant is the
// permission of a gateway to announce a prefix. A gateway keeps its grants when a cluster is reset, so the old pod range
// stays in the mesh. The prefix counts as used if the announcing gateway has an overlapping route that meshd did not install.
func (ck *checker) isUnusedGrant(p netip.Prefix) bool {
	isMeshRoute := func(r facts.Route) bool { return r.Prefix == p && r.Protocol == meshProtocol }
	isOtherRoute := func(r facts.Route) bool { return r.Prefix.Bits() > 0 && r.Prefix.Overlaps(p) && !isMeshRoute(r) }
	routed := false // a gateway that does not announce p has meshd's route to p
	for i := range ck.inv.Hosts {
		f := ck.reports[ck.inv.Hosts[i].Name].Facts
		switch {
		case f == nil || f.Mesh == nil: // no status of meshd is known
		case slices.Contains(f.Mesh.Announced, p):
			if slices.ContainsFunc(f.Routes, isOtherRoute) {
				return false
			}
		default:
			routed = routed || slices.ContainsFunc(f.Routes, isMeshRoute)
		}
	}
	return routed
}

// announcedManually reports whether administrators announce pod ranges before the installation, as they must for a
// site behind an OpenVPN router.
func (ck *checker) announcedManually() bool {
	return slices.ContainsFunc(ck.inv.Sites, func(s inventory.Site) bool { return s.Mesh == inventory.MeshOpenVPN })
}
