package preflight

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// round rounds a duration to a precision that suits a message.
func round(d time.Duration) time.Duration {
	switch a := d.Abs(); {
	case a >= 10*time.Second:
		return d.Round(time.Second)
	case a >= time.Second:
		return d.Round(100 * time.Millisecond)
	case a >= 10*time.Millisecond:
		return d.Round(time.Millisecond)
	default:
		return d.Round(10 * time.Microsecond)
	}
}

// checkDuplicates reports hosts that share an identifier which must be unique: host name, machine ID, UUID or MAC address.
func (ck *checker) checkDuplicates() {
	for _, kind := range []struct {
		id, text, fix string
		severity      Severity
		value         func(*inventory.Host, *facts.Facts) string
	}{
		{
			"hostname-duplicate", "have the same host name, %s", "on all but one of them: hostnamectl set-hostname NAME", SeverityWarning,
			func(_ *inventory.Host, f *facts.Facts) string { return f.Hostname },
		}, {
			"machine-id-duplicate", "have the same machine ID, %s, as cloned machines do",
			"on all but one of them: rm /etc/machine-id && systemd-machine-id-setup && reboot   # unless the inventory lists one machine twice", SeverityError,
			func(_ *inventory.Host, f *facts.Facts) string { return f.MachineID },
		}, {
			"uuid-duplicate", "have the same hardware UUID, %s, as cloned virtual machines do",
			"give each virtual machine its own UUID in the hypervisor", SeverityWarning,
			func(_ *inventory.Host, f *facts.Facts) string { return f.UUID },
		}, {
			"mac-duplicate", "have the same MAC address, %s",
			"give each virtual machine its own MAC address in the hypervisor", SeverityWarning, nodeMAC,
		},
	} {
		same := make(map[string][]string) // the hosts that have each value
		var order []string                // the values, in the order of their first host
		for i := range ck.inv.Hosts {
			h := &ck.inv.Hosts[i]
			f := ck.reports[h.Name].Facts
			if f == nil || !h.InCluster() {
				continue
			}
			if v := kind.value(h, f); v != "" {
				if same[v] == nil {
					order = append(order, v)
				}
				same[v] = append(same[v], h.Name)
			}
		}
		for _, v := range order {
			if hosts := same[v]; len(hosts) > 1 && !ck.areContainers(kind.id, hosts) {
				ck.add(kind.id, kind.severity, hosts, list(hosts)+" "+fmt.Sprintf(kind.text, v), kind.fix)
			}
		}
	}
}

// areContainers reports whether a finding with the given ID only shows that the hosts are containers on one machine.
// That is assumed if all nodes and load balancers share the hardware UUID, and each has its own machine ID.
func (ck *checker) areContainers(id string, hosts []string) bool {
	if id != "uuid-duplicate" {
		return false
	}
	seen := make(map[string]bool)
	for _, name := range hosts {
		m := ck.reports[name].Facts.MachineID
		if m == "" || seen[m] {
			return false
		}
		seen[m] = true
	}
	for i := range ck.inv.Hosts {
		h := &ck.inv.Hosts[i]
		if f := ck.reports[h.Name].Facts; f != nil && h.InCluster() && !slices.Contains(hosts, h.Name) {
			return false
		}
	}
	return true
}

// nodeMAC returns the MAC address of the interface that has the host's nodeIP, or "" if no interface has that address.
func nodeMAC(h *inventory.Host, f *facts.Facts) string {
	for _, a := range f.Addresses {
		if a.Prefix.Addr().WithZone("") == h.NodeIP {
			return f.MACs[a.Interface]
		}
	}
	return ""
}

// checkOverlaps reports the routes on the hosts that overlap the cluster's ranges or the LANs of other sites. It also checks
// the routes and announcements of meshd. Hosts with the same overlap share one finding.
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
		ck.add("range-overlap", SeverityError, hosts, fmt.Sprintf("%s overlaps the route to %s that %s has", c.what, c.route, list(hosts)),
			fmt.Sprintf("on %s: ip route show %s   # then remove the route, or choose another range in the inventory", hosts[0], c.route))
	}
}

// isForeignRoute reports whether a route of a host certainly leads to another network than this cluster's pod network.
func (ck *checker) isForeignRoute(h *inventory.Host, f *facts.Facts, r facts.Route) bool {
	onUplink := slices.ContainsFunc(f.Routes, func(d facts.Route) bool { return d.Prefix.Bits() == 0 && d.Device == r.Device })
	switch {
	case r.Protocol == meshProtocol || r.Protocol == strconv.Itoa(podnet.RouteProtocol) || r.Device == podnet.Bridge:
		return false // a route of meshd or of kubeinit's pod network
	case r.Protocol == "dhcp" || r.Protocol == "ra":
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
func (ck *checker) mayBeOwnPodRoute(h *inventory.Host, p netip.Prefix) bool {
	preparedByHand := h.Is(inventory.Gateway) && ck.announcedManually() && !ck.gatewayIsShared
	return ck.clusterExists || preparedByHand || ck.isUnusedGrant(p)
}

// findOverlaps calls note for each range that a route of a host overlaps: the pod ranges, the Service ranges, and the LANs of
// other sites. Only a connected route conflicts with the LAN of another site, because any other route may lead to that site.
func (ck *checker) findOverlaps(h *inventory.Host, route checkedRoute, note func(what string, route netip.Prefix, host string)) {
	p := route.prefix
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

// isUnusedGrant reports whether meshd routes the prefix p to a gateway that announces p but does not use it. The pod range of
// a cluster that was reset is such a prefix, because a gateway keeps its grants. If the prefix is in use, the announcing
// gateway has an overlapping route that meshd did not install.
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

// checkClocks reports the hosts whose clock differs from that of a reference host by more than a second.
func (ck *checker) checkClocks() {
	const limit = time.Second
	// differ returns how far the clock of b is ahead of that of a, and whether the difference certainly exceeds the limit.
	differ := func(a, b string) (time.Duration, bool) {
		p := ck.pairs[Direction{a, b}]
		if p == nil || p.Offset == nil {
			return 0, false
		}
		return *p.Offset, p.Offset.Abs()-p.OffsetError > limit
	}
	// The reference is the host whose clock agrees with the most other hosts.
	reference, most := "", -1
	for i := range ck.inv.Hosts {
		agrees := 0
		for k := range ck.inv.Hosts {
			a, b := ck.inv.Hosts[i].Name, ck.inv.Hosts[k].Name
			if p := ck.pairs[Direction{a, b}]; p != nil && p.Offset != nil {
				if _, bad := differ(a, b); !bad {
					agrees++
				}
			}
		}
		if agrees > most {
			reference, most = ck.inv.Hosts[i].Name, agrees
		}
	}
	for i := range ck.inv.Hosts {
		name := ck.inv.Hosts[i].Name
		offset, bad := differ(reference, name)
		if !bad {
			continue
		}
		direction := "ahead of"
		if offset < 0 {
			direction = "behind"
		}
		ck.add("clock-skew", SeverityError, []string{name},
			fmt.Sprintf("the clock of %s is %s %s that of %s; certificates and etcd tolerate at most 1 s of clock skew", name, round(offset.Abs()), direction, reference),
			fmt.Sprintf("on %s: timedatectl set-ntp true   # or: date -s @$(ssh %s date +%%s)", name, reference))
	}
}

// checkMesh checks the status that meshd reports on the gateways. A single site without members needs no mesh.
func (ck *checker) checkMesh() {
	if len(ck.inv.Sites) < 2 && len(ck.inv.Members()) == 0 {
		return
	}
	announced := ck.checkGateways()
	if len(announced) == 0 {
		return
	}
	for i := range ck.inv.Sites {
		if s := &ck.inv.Sites[i]; s.Mesh != inventory.MeshNone {
			ck.checkAnnouncements(s, announced)
			ck.checkNextHop(s)
		}
	}
	ck.checkSameMesh()
	ck.checkSiteReachability(announced)
	ck.checkRelays()
}

// checkGateways reports the gateways on which meshd does not run, and the hosts that have yet to join the mesh. It returns the
// announced prefixes by gateway name. Only the gateways on which meshd runs have an entry.
func (ck *checker) checkGateways() map[string][]netip.Prefix {
	announced := make(map[string][]netip.Prefix)
	var outside []string
	for i := range ck.inv.Sites {
		for _, name := range ck.inv.Sites[i].Gateways {
			r := ck.reports[name]
			switch {
			case r == nil || r.Facts == nil: // another finding says why the facts are missing
			case r.Facts.Mesh != nil:
				announced[name] = r.Facts.Mesh.Announced
			case ck.isOutside(name):
				outside = append(outside, name)
			case ck.inv.Sites[i].Mesh == inventory.MeshNode:
				ck.add("mesh-down", SeverityError, []string{name}, name+" is a member of the mesh, and meshd does not run there",
					"on "+name+": systemctl start meshd && meshd status")
			case ck.inv.Sites[i].Mesh == inventory.MeshMeshd:
				ck.add("mesh-down", SeverityError, []string{name}, fmt.Sprintf("%s is the gateway of site %s, and meshd does not run there", name, ck.inv.Sites[i].Name),
					"on "+name+": systemctl start meshd && meshd status")
			}
		}
	}
	ck.addOutsideNote(outside)
	ck.checkMeshPort()
	return announced
}

func contains(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// checkAnnouncements reports the nodes and load balancers of a site whose address no gateway announces. It checks the addresses
// of the second family only if all primary addresses are announced.
func (ck *checker) checkAnnouncements(s *inventory.Site, announced map[string][]netip.Prefix) {
	// findUnannounced returns the hosts whose address is not announced, and the first of those addresses.
	findUnannounced := func(address func(*inventory.Host) netip.Addr) (hosts []string, first netip.Addr) {
		for i := range ck.inv.Hosts {
			h := &ck.inv.Hosts[i]
			a := address(h)
			if h.Site != s.Name || !h.InCluster() || !a.IsValid() || isMemberWithoutStatus(s, h.Name, announced) {
				continue
			}
			if !ck.isAnnounced(s, a, announced) {
				hosts = append(hosts, h.Name)
				first = cmp.Or(first, a)
			}
		}
		return hosts, first
	}
	hosts, addr := findUnannounced(func(h *inventory.Host) netip.Addr { return h.NodeIP })
	for _, h := range hosts {
		ck.unannounced[h] = true
	}
	if len(hosts) == 0 {
		hosts, addr = findUnannounced(func(h *inventory.Host) netip.Addr { return h.SecondIP })
	}
	if len(hosts) > 0 {
		ck.add("address-not-announced", SeverityError, hosts,
			fmt.Sprintf("no gateway announces a route to %s of %s, so other sites do not reach it", addr, list(hosts)),
			fmt.Sprintf("on the gateway of site %s: meshd routes   # then add a prefix with %s to announce: in meshd.yaml, or correct nodeIP", s.Name, addr))
	}
}

// isAnnounced reports whether a gateway announces the address a of a host in site s. For a site with meshd, only the site's own
// gateways count. Any other site is attached to a gateway of another site, so all gateways count.
func (ck *checker) isAnnounced(s *inventory.Site, a netip.Addr, announced map[string][]netip.Prefix) bool {
	known := false
	for gateway, prefixes := range announced {
		if (s.Mesh == inventory.MeshMeshd || s.Mesh == inventory.MeshNode) && !slices.Contains(s.Gateways, gateway) {
			continue
		}
		known = true
		if contains(prefixes, a) {
			return true
		}
	}
	return !known // without the status of any such gateway, the address is assumed to be announced
}
