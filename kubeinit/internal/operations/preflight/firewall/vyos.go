package firewall

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// vyosFirst is the number of the first rule. It is lower than the numbers that the existing rules of a router usually have.
const vyosFirst = 100

// The names of the groups of source addresses. Both address families use the same names.
const (
	vyosHosts         = "kubeinit-hosts"
	vyosControlPlanes = "kubeinit-control-planes"
)

// renderVyOS returns the commands with which the router of each site forwards the cluster's traffic to its hosts. The
// address groups, which every router needs, come first.
func renderVyOS(inv *inventory.Inventory) string {
	v := &vyosWriter{inv: inv}
	v.out.WriteString("# Accept rules for VyOS 1.4 and later. If rules with lower numbers or zones drop the same packets, change them too.\n")
	v.out.WriteString("\n# the router of every site\n")
	for i := range inv.Hosts {
		if h := &inv.Hosts[i]; h.InCluster() {
			v.addToGroup(vyosHosts, h.NodeIP)
			if h.IsControlPlane() {
				v.addToGroup(vyosControlPlanes, h.NodeIP)
			}
		}
	}
	for i := range inv.Sites {
		v.writeSite(&inv.Sites[i])
	}
	return v.out.String()
}

// vyosWriter collects the commands of renderVyOS.
type vyosWriter struct {
	inv       *inventory.Inventory
	out       strings.Builder
	ruleCount map[string]int // how many rules the current router has so far, by address family and chain
}

// addToGroup writes the command that adds an address to a group.
func (v *vyosWriter) addToGroup(group string, a netip.Addr) {
	kind := "address-group"
	if a.Is6() {
		kind = "ipv6-address-group"
	}
	fmt.Fprintf(&v.out, "set firewall group %s %s address %s\n", kind, group, a)
}

// writeSite writes the rules of one router: first those for the whole site, and then those for each host.
func (v *vyosWriter) writeSite(s *inventory.Site) {
	v.ruleCount = make(map[string]int)
	fmt.Fprintf(&v.out, "\n# the router of site %s\n", s.Name)
	for _, family := range v.families(s) {
		v.writeRule(family, "forward", "answers", "state established", "state related")
		for _, p := range PodRanges(v.inv) {
			if p.Addr().Is4() == (family == "ipv4") {
				v.writeRule(family, "forward", "from pods", "source address "+p.String())
				v.writeRule(family, "forward", "to pods", "destination address "+p.String())
			}
		}
		if s.Mesh == inventory.MeshMeshd {
			v.writeRule(family, "input", "the mesh, where this router runs meshd", "protocol udp", fmt.Sprintf("destination port %d", MeshPort))
			v.writeRule(family, "forward", "the mesh, where a host behind this router runs meshd",
				"protocol udp", fmt.Sprintf("destination port %d", MeshPort))
		}
	}
	for i := range v.inv.Hosts {
		if h := &v.inv.Hosts[i]; h.Site == s.Name && h.InCluster() {
			fmt.Fprintf(&v.out, "\n# %s (%s, site %s)\n", h.Name, h.NodeIP, h.Site)
			v.writeHost(h)
		}
	}
}

// families returns the address families of the hosts in a site, as VyOS names them.
func (v *vyosWriter) families(s *inventory.Site) []string {
	var v4, v6 bool
	for i := range v.inv.Hosts {
		if h := &v.inv.Hosts[i]; h.Site == s.Name {
			v4 = v4 || h.NodeIP.Is4()
			v6 = v6 || h.NodeIP.Is6()
		}
	}
	var families []string
	if v4 {
		families = append(families, "ipv4")
	}
	if v6 {
		families = append(families, "ipv6")
	}
	return families
}

// writeHost writes the rules that forward the cluster's traffic to one host.
func (v *vyosWriter) writeHost(h *inventory.Host) {
	const group = "source group address-group "
	family, icmp := "ipv4", "protocol icmp"
	if h.NodeIP.Is6() {
		family, icmp = "ipv6", "protocol ipv6-icmp"
	}
	to := "destination address " + h.NodeIP.String()
	for _, s := range Services() {
		if s.neededBy == nil || !s.Serves(v.inv, h) {
			continue
		}
		match := []string{to, "protocol tcp", fmt.Sprintf("destination port %d", s.Port)}
		// The rule allows one group of sources. A port that workers need is open to all hosts of the cluster, and any other
		// port only to the control planes. A load balancer that is not a node accepts any source.
		workersNeedPort := s.neededBy(&inventory.Host{Roles: []inventory.Role{inventory.Worker}})
		switch {
		case h.Is(inventory.LoadBalancer) && !h.IsNode():
			v.writeRule(family, "forward", s.Name+", also for clients outside of the cluster", match...)
		case workersNeedPort:
			v.writeRule(family, "forward", s.Name, append(match, group+vyosHosts)...)
		default:
			v.writeRule(family, "forward", s.Name, append(match, group+vyosControlPlanes)...)
		}
	}
	v.writeRule(family, "forward", "measurements of kubeinit check",
		to, "protocol udp", fmt.Sprintf("destination port %d", ProbePort), group+vyosHosts)
	v.writeRule(family, "forward", "errors that path MTU discovery needs, and ping", to, icmp)
}

// writeRule writes an accept rule with the next free number of a chain.
func (v *vyosWriter) writeRule(family, chain, comment string, matches ...string) {
	path := fmt.Sprintf("set firewall %s %s filter rule %d", family, chain, vyosFirst+v.ruleCount[family+chain])
	v.ruleCount[family+chain]++
	fmt.Fprintf(&v.out, "%s action accept\n%s description '%s'\n", path, path, comment)
	for _, m := range matches {
		fmt.Fprintf(&v.out, "%s %s\n", path, m)
	}
}
