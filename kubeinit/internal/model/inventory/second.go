package inventory

import (
	"fmt"
	"net/netip"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// A dual-stack inventory gives a list of two values, one for each address family, wherever a single-stack inventory has
// one value. For example, "nodeIP: [10.0.0.1, fd00::1]" sets NodeIP and SecondIP. Second moves the second values into
// the fields of the first, so that code for one family also works for the second family.

// Second returns a view of a dual-stack inventory in its second address family, or nil for a single-stack cluster.
// In the view, the pod supernet, service subnet, pod blocks, next hops, LANs and node addresses are those of the second
// family. A host that is not a node may have no address there.
func (i *Inventory) Second() *Inventory {
	if !i.isDualStack() {
		return nil
	}
	out := *i
	c := &out.Cluster
	c.PodSupernet, c.SecondPods = c.SecondPods, netip.Prefix{}
	c.ServiceSubnet, c.SecondServices = c.SecondServices, netip.Prefix{}
	out.Sites = slices.Clone(i.Sites)
	for n := range out.Sites {
		s := &out.Sites[n]
		s.PodBlock, s.SecondBlock = s.SecondBlock, netip.Prefix{}
		s.NextHop, s.SecondNextHop = s.SecondNextHop, netip.Addr{}
		s.Prefixes = slices.DeleteFunc(slices.Clone(s.Prefixes), func(p netip.Prefix) bool { return p.Addr().Is4() != c.PodSupernet.Addr().Is4() })
	}
	out.Hosts = slices.Clone(i.Hosts)
	for n := range out.Hosts {
		out.Hosts[n].NodeIP, out.Hosts[n].SecondIP = out.Hosts[n].SecondIP, netip.Addr{}
	}
	return &out
}

// families returns the reader of a key that takes one value, or a list with one value for each address family. The
// reader first reads a single value or the first element of the list, and second reads the second element.
func (p *parser) families(first, second yamldoc.Read) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		if n.Kind != yaml.SequenceNode {
			first(n, field)
			return
		}
		next := first
		p.List(n, field, "", 2, func(n *yaml.Node, f string) {
			next(n, f)
			next = second
		})
		if len(n.Content) == 0 {
			p.Fault(field, "empty", "one value, or one for each address family")
		}
	}
}

// isDualStack reports whether the inventory has a range, a node address or a pod block of a second address family.
func (i *Inventory) isDualStack() bool {
	return i.Cluster.SecondPods.IsValid() || i.Cluster.SecondServices.IsValid() ||
		slices.ContainsFunc(i.Hosts, func(h Host) bool { return h.SecondIP.IsValid() }) ||
		slices.ContainsFunc(i.Sites, func(s Site) bool { return s.SecondBlock.IsValid() })
}

// secondFamily checks that a dual-stack inventory has a value of the second address family wherever one is needed.
// If none is missing, it checks these values by the rules of the first family.
func (c *checker) secondFamily() {
	// s is the view of the second family, and nil for a single-stack cluster.
	k, s := &c.inv.Cluster, c.inv.Second()
	if s == nil || c.Broken("cluster.podSupernet") || c.Broken("cluster.serviceSubnet") {
		return
	}
	other := "IPv6"
	if k.PodSupernet.Addr().Is6() {
		other = "IPv4"
	}
	complete := true
	// need adds a fault unless the second value of a field is present, and of another family than the first value.
	need := func(field string, first, second fmt.Stringer, isPresent, isOtherFamily bool) {
		switch {
		case !isPresent:
			c.Fault(field, fmt.Sprintf("has only %s, but the cluster is dual-stack", first), fmt.Sprintf("[%s, and one of %s], or one family everywhere", first, other))
		case !isOtherFamily:
			c.Fault(field, fmt.Sprintf("%s and %s are of one family", first, second), fmt.Sprintf("[%s, and one of %s]", first, other))
		default:
			return
		}
		complete = false
	}
	need(c.writtenOr("cluster.podSupernet", "cluster.serviceSubnet"), k.PodSupernet, k.SecondPods,
		k.SecondPods.IsValid(), k.SecondPods.Addr().Is4() != k.PodSupernet.Addr().Is4())
	need(c.writtenOr("cluster.serviceSubnet", "cluster.podSupernet"), k.ServiceSubnet, k.SecondServices,
		k.SecondServices.IsValid(), k.SecondServices.Addr().Is4() != k.ServiceSubnet.Addr().Is4())
	for i := range c.inv.Hosts {
		h, field := &c.inv.Hosts[i], fmt.Sprintf("hosts[%d].nodeIP", i)
		if (h.IsNode() || h.Is(Gateway)) && !c.Broken(field) {
			need(field, h.NodeIP, h.SecondIP, h.SecondIP.IsValid(), h.SecondIP.Is4() != h.NodeIP.Is4())
		}
	}
	for i, site := range c.inv.Sites {
		if len(s.Sites[i].Prefixes) == 0 && site.Mesh != MeshNode && !c.Broken(fmt.Sprintf("sites[%d].prefixes", i)) {
			c.Fault(fmt.Sprintf("sites[%d].prefixes", i), fmt.Sprintf("site %s has no LAN of %s, but the cluster is dual-stack", site.Name, other), "one more prefix, or one family everywhere")
			complete = false
		}
		if site.Mesh == MeshNode || site.Mesh == MeshOpenVPN {
			c.Fault(fmt.Sprintf("sites[%d]", i), fmt.Sprintf("site %s has mesh: %s, which does not support dual-stack clusters", site.Name, site.Mesh), "mesh: meshd with a gateway, or one family everywhere")
			complete = false
		}
	}
	if complete {
		c.asFirst(s)
	}
}

// asFirst applies the address checks of the first family to s, the view that Inventory.Second returns. It uses a
// separate checker for s, which adds its faults to the same Report.
func (c *checker) asFirst(s *Inventory) {
	d := &checker{Report: c.Report, inv: s, sites: map[string]*Site{}, hosts: c.hosts}
	for i := range s.Sites {
		d.sites[s.Sites[i].Name] = &s.Sites[i]
	}
	d.subnetSizes()
	d.overlaps()
	for i := range s.Hosts {
		if h := &s.Hosts[i]; d.sites[h.Site] != nil && h.NodeIP.IsValid() {
			d.siteAndAddress(h, fmt.Sprintf("hosts[%d]", i))
		}
	}
	// No two hosts may share a second address.
	for i := range s.Hosts {
		for j, other := range s.Hosts[:i] {
			if s.Hosts[i].NodeIP.IsValid() && s.Hosts[i].NodeIP == other.NodeIP {
				c.Fault(fmt.Sprintf("hosts[%d].nodeIP", i), fmt.Sprintf("%s is the address of %s already, in line %d", other.NodeIP, other.Name, c.Line(fmt.Sprintf("hosts[%d]", j))), "an address of its own for each host")
				break
			}
		}
	}
	d.blocks()
}
