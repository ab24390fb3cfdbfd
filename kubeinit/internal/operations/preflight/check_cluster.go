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

// round makes a time readable.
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

// duplicates finds hosts that are the same where each should be itself.
func (ck *checker) duplicates() {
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
		same := make(map[string][]string)
		var order []string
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
			if hosts := same[v]; len(hosts) > 1 && !ck.oneMachine(kind.id, hosts) {
				ck.add(kind.id, kind.severity, hosts, list(hosts)+" "+fmt.Sprintf(kind.text, v), kind.fix)
			}
		}
	}
}

// oneMachine says whether the hosts share a hardware UUID because they are containers
// on one machine: then all of them have it, and machine IDs of their own.
func (ck *checker) oneMachine(id string, hosts []string) bool {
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

// nodeMAC is the hardware address behind the node address.
func nodeMAC(h *inventory.Host, f *facts.Facts) string {
	for _, a := range f.Addresses {
		if a.Prefix.Addr().WithZone("") == h.NodeIP {
			return f.MACs[a.Interface]
		}
	}
	return ""
}

// overlaps finds routes that the ranges of the cluster, or the LANs of other sites, collide with.
func (ck *checker) overlaps() {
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
			ck.collide(h, r.Prefix, r.Protocol == "kernel", ck.foreignRoute(h, f, r), note)
		}
		if f.Mesh != nil {
			for _, r := range f.Mesh.Routes {
				ck.collide(h, r.Prefix, false, false, note)
			}
			for _, p := range f.Mesh.Announced {
				ck.collide(h, p, false, false, note)
			}
		}
	}
	for _, c := range order {
		hosts := slices.Compact(found[c])
		ck.add("range-overlap", SeverityError, hosts, fmt.Sprintf("%s overlaps the route to %s that %s has", c.what, c.route, list(hosts)),
			fmt.Sprintf("on %s: ip route show %s   # then remove the route, or choose another range in the inventory", hosts[0], c.route))
	}
}

// foreignRoute says whether a route certainly leads to another network than that of the pods.
func (ck *checker) foreignRoute(h *inventory.Host, f *facts.Facts, r facts.Route) bool {
	uplink := slices.ContainsFunc(f.Routes, func(d facts.Route) bool { return d.Prefix.Bits() == 0 && d.Device == r.Device })
	switch {
	case r.Protocol == meshProtocol || r.Protocol == strconv.Itoa(podnet.RouteProtocol) || r.Device == podnet.Bridge:
		return false
	case r.Protocol == "dhcp" || r.Protocol == "ra" || uplink && !r.Via.IsValid():
		return true
	case r.Protocol == "kernel": // other CNI plug-ins have interfaces of their own
		return !f.Ours || ck.inv.Cluster.CNI.Mode == inventory.CNIRoutes
	}
	// Administrators add routes to pods on gateways, and at sites without meshd.
	s := ck.inv.Site(h.Site)
	return !f.Ours && !h.Is(inventory.Gateway) && s != nil && (s.Mesh == inventory.MeshMeshd || s.Mesh == inventory.MeshNode)
}

// collide notes what a route of a host collides with. Only the LAN of a host
// itself (link) collides with that of another site: other routes may lead there.
func (ck *checker) collide(h *inventory.Host, p netip.Prefix, link, foreign bool, note func(what string, route netip.Prefix, host string)) {
	if !p.IsValid() || p.Bits() == 0 || p.Addr().IsLinkLocalUnicast() || p.Addr().IsMulticast() {
		return
	}
	c := &ck.inv.Cluster
	for _, pods := range []netip.Prefix{c.PodSupernet, c.SecondPods} {
		own := !foreign && (ck.ours || h.Is(inventory.Gateway) && ck.announcedManually() && !ck.shared || ck.stillGranted(p)) && pods.IsValid() && pods.Contains(p.Addr()) && p.Bits() >= pods.Bits()
		if pods.IsValid() && pods.Overlaps(p) && !own {
			note(fmt.Sprintf("podSupernet %s", pods), p, h.Name)
		}
	}
	for _, services := range []netip.Prefix{c.ServiceSubnet, c.SecondServices} {
		if services.IsValid() && services.Overlaps(p) {
			note(fmt.Sprintf("serviceSubnet %s", services), p, h.Name)
		}
	}
	if !link {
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

// stillGranted reports whether a gateway of the inventory announces a prefix that is unused. The pod range of a
// cluster that was reset is such a prefix, because a gateway keeps its grants. A prefix that is in use has a route
// that meshd did not install.
func (ck *checker) stillGranted(p netip.Prefix) bool {
	meshds := func(r facts.Route) bool { return r.Prefix == p && r.Protocol == meshProtocol }
	others := func(r facts.Route) bool { return r.Prefix.Bits() > 0 && r.Prefix.Overlaps(p) && !meshds(r) }
	routed := false // by meshd, from another site
	for i := range ck.inv.Hosts {
		f := ck.reports[ck.inv.Hosts[i].Name].Facts
		switch {
		case f == nil || f.Mesh == nil:
		case slices.Contains(f.Mesh.Announced, p):
			if slices.ContainsFunc(f.Routes, others) {
				return false
			}
		default:
			routed = routed || slices.ContainsFunc(f.Routes, meshds)
		}
	}
	return routed
}

// announcedManually reports whether administrators announce pod ranges before the installation, as they must for a
// site behind an OpenVPN router.
func (ck *checker) announcedManually() bool {
	return slices.ContainsFunc(ck.inv.Sites, func(s inventory.Site) bool { return s.Mesh == inventory.MeshOpenVPN })
}

// clocks finds the hosts whose clock differs from what most others agree on.
func (ck *checker) clocks() {
	const limit = time.Second
	differ := func(a, b string) (time.Duration, bool) {
		p := ck.pairs[Direction{a, b}]
		if p == nil || p.Offset == nil {
			return 0, false
		}
		return *p.Offset, p.Offset.Abs()-p.OffsetError > limit
	}
	// The reference is who agrees with most.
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

// mesh checks the status that the gateways report.
func (ck *checker) mesh() {
	if len(ck.inv.Sites) < 2 && len(ck.inv.Members()) == 0 {
		return
	}
	announced := ck.gateways()
	if len(announced) == 0 {
		return
	}
	for i := range ck.inv.Sites {
		if s := &ck.inv.Sites[i]; s.Mesh != inventory.MeshNone {
			ck.announcement(s, announced)
			ck.nextHop(s)
		}
	}
	ck.foreignMesh()
	ck.reach(announced)
	ck.relays()
}

// gateways returns what each gateway that runs meshd announces, and notes those that do not.
func (ck *checker) gateways() map[string][]netip.Prefix {
	announced := make(map[string][]netip.Prefix)
	var outside []string
	for i := range ck.inv.Sites {
		for _, name := range ck.inv.Sites[i].Gateways {
			r := ck.reports[name]
			switch {
			case r == nil || r.Facts == nil:
			case r.Facts.Mesh != nil:
				announced[name] = r.Facts.Mesh.Announced
			case ck.outside(name):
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
	ck.yetToJoin(outside)
	ck.closedToMeshd()
	return announced
}

func contains(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// announcement finds hosts whose address no gateway announces.
func (ck *checker) announcement(s *inventory.Site, announced map[string][]netip.Prefix) {
	hidden := func(address func(*inventory.Host) netip.Addr) (hosts []string, first netip.Addr) {
		for i := range ck.inv.Hosts {
			h := &ck.inv.Hosts[i]
			if a := address(h); h.Site == s.Name && h.InCluster() && a.IsValid() && !silentMember(s, h.Name, announced) && !ck.isAnnounced(s, a, announced) {
				hosts, first = append(hosts, h.Name), cmp.Or(first, a)
			}
		}
		return hosts, first
	}
	hosts, addr := hidden(func(h *inventory.Host) netip.Addr { return h.NodeIP })
	for _, h := range hosts {
		ck.unannounced[h] = true
	}
	if len(hosts) == 0 {
		hosts, addr = hidden(func(h *inventory.Host) netip.Addr { return h.SecondIP })
	}
	if len(hosts) > 0 {
		ck.add("address-not-announced", SeverityError, hosts,
			fmt.Sprintf("no gateway announces a route to %s of %s, so other sites do not reach it", addr, list(hosts)),
			fmt.Sprintf("on the gateway of site %s: meshd routes   # then add a prefix with %s to announce: in meshd.yaml, or correct nodeIP", s.Name, addr))
	}
}

// isAnnounced looks at the gateways of the site, or, where the site is attached to that of
// another, at all.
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
	return !known // of a gateway that could not be asked nothing is said
}
