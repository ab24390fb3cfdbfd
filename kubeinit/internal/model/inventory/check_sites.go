package inventory

import (
	"fmt"
	"net/netip"
	"slices"
)

// Site.Mesh says how a site is connected to the other sites, and so which keys the site needs:
//
//	MeshMeshd    gateways that run meshd; nextHop may name their virtual address or a router
//	MeshNode     no gateways and no prefixes, because each host joins the mesh itself
//	MeshOpenVPN  router, which is the site's OpenVPN router, and via, which is the meshd gateway at the tunnel's other end
//	MeshNone     a network that kubeinit does not manage

// site runs the checks of one site. With MeshNode, fillMembers generates the prefixes and gateways, so they need no check.
func (c *checker) site(s *Site, field string) {
	c.geography(field)
	c.tenantAccess(s, field)
	c.nextHop(s, field)
	if s.Mesh == MeshNode {
		c.openVPN(s, field)
		return
	}
	c.atLeastOne(field+".prefixes", len(s.Prefixes), "at least one prefix")
	first := map[string]string{}
	for i, g := range s.Gateways {
		f := fmt.Sprintf("%s.gateways[%d]", field, i)
		if c.unique(first, g, f, "each gateway once") {
			c.gateway(s, g, f)
		}
	}
	c.openVPN(s, field)
	needsGateway := s.Mesh == MeshMeshd && len(c.inv.Sites) > 1
	if needsGateway && len(s.Gateways) == 0 && !c.Broken(field+".gateways") && !c.Broken(field+".mesh") {
		c.Fault(field, fmt.Sprintf("site %s has no gateways, and its mesh is meshd", s.Name), "\"gateways:\" with a host of role gateway, or mesh: node, openvpn or none")
	}
}

// nextHop checks the address through which a site's nodes reach the other sites. That address must be in a LAN of the
// site, and must not belong to a host other than a gateway. Without a next hop, nextHop warns if the site has several
// gateways, because the nodes then depend on the first gateway. site is the path of the site in the file.
func (c *checker) nextHop(s *Site, site string) {
	const want = "the gateways' virtual address, or a router that learns its routes from them"
	field := site + ".nextHop"
	hasNodes := slices.ContainsFunc(c.inv.Hosts, func(h Host) bool { return h.Site == s.Name && h.IsNode() })
	switch {
	case c.Broken(field) || c.Broken(site+".mesh") || c.Broken(site+".prefixes") || c.Broken("cluster.podSupernet"): // already reported
	case !s.NextHop.IsValid():
		hasSeveralGateways := len(s.Gateways) > 1 && s.Gateways[0] != s.Gateways[1] // a duplicate gets a fault of its own
		if s.Mesh == MeshMeshd && hasSeveralGateways && hasNodes && !c.Broken(site+".gateways") {
			c.Warn(site, fmt.Sprintf("the nodes of site %s route through %s, and lose the other sites when it fails", s.Name, s.Gateways[0]), "\"nextHop:\" with "+want)
		}
	case s.Mesh != MeshMeshd:
		c.Fault(field, "is for sites with mesh: meshd", "mesh: meshd, or no nextHop")
	case !c.nextHopFamiliesMatch(s):
		c.Fault(field, "does not have the address families of podSupernet", "one address for each family, in the same order")
	default:
		for _, a := range []netip.Addr{s.NextHop, s.SecondNextHop} {
			if !a.IsValid() {
				continue
			}
			if !slices.ContainsFunc(s.Prefixes, func(p netip.Prefix) bool { return p.Contains(a) }) {
				c.Fault(field, fmt.Sprintf("%s is in no prefix of site %s", a, s.Name), "an address in "+list(s.Prefixes))
			} else if h := find(c.inv.Hosts, func(h *Host) bool { return (h.NodeIP == a || h.SecondIP == a) && !h.Is(Gateway) }); h != nil {
				c.Fault(field, fmt.Sprintf("%s is the address of %s (line %d)", a, h.Name, h.Line), want)
			}
		}
	}
}

// nextHopFamiliesMatch reports whether a site has one next hop for each address family of the pods, in the same order.
func (c *checker) nextHopFamiliesMatch(s *Site) bool {
	podsAre4 := c.inv.Cluster.PodSupernet.Addr().Is4()
	if s.NextHop.Is4() != podsAre4 {
		return false
	}
	if !c.inv.isDualStack() {
		return !s.SecondNextHop.IsValid()
	}
	return s.SecondNextHop.IsValid() && s.SecondNextHop.Is4() != podsAre4
}

// tenantAccess checks that a site opens only its own LANs to tenants.
func (c *checker) tenantAccess(s *Site, field string) {
	if (len(s.TenantPrefixes) > 0 || s.TenantInternet) && !c.inv.Cluster.Testbed && !c.Broken("cluster.testbed") {
		c.Warn(field, fmt.Sprintf("site %s has settings for tenants, and the cluster has no test bed", s.Name), "testbed: true under cluster")
	}
	for i, p := range s.TenantPrefixes {
		inside := func(lan netip.Prefix) bool {
			if !lan.IsValid() {
				return true // a prefix that could not be parsed may contain p
			}
			return lan.Bits() <= p.Bits() && lan.Contains(p.Addr())
		}
		if p.IsValid() && !slices.ContainsFunc(s.Prefixes, inside) && !c.Broken(field+".prefixes") {
			c.Fault(fmt.Sprintf("%s.tenantPrefixes[%d]", field, i), fmt.Sprintf("%s is in no prefix of site %s", p, s.Name), "a part of the site's own prefixes")
		}
	}
}

// openVPN checks the keys via and router. A site with MeshOpenVPN needs both and has no gateways; other sites have neither key.
func (c *checker) openVPN(s *Site, field string) {
	if c.Broken(field + ".mesh") {
		return
	}
	if s.Mesh != MeshOpenVPN {
		if s.Via != "" {
			c.Fault(field+".via", "is for sites with mesh: openvpn", "mesh: openvpn, or no via")
		}
		if s.Router.Address.IsValid() {
			c.Fault(field+".router", "is for sites with mesh: openvpn", "mesh: openvpn, or no router")
		}
		return
	}
	if len(s.Gateways) > 0 && !c.Broken(field+".gateways") {
		c.Fault(field+".gateways", fmt.Sprintf("site %s has a router with OpenVPN, and gateways run meshd", s.Name), "\"via:\" with a gateway of another site, and no gateways; or mesh: meshd")
	}
	if s.Via == "" && !c.Broken(field+".via") {
		c.Fault(field, fmt.Sprintf("site %s does not say which gateway its router is attached to", s.Name), "\"via:\" with a host of role gateway")
	}
	c.via(s, field+".via")
	c.router(s, field+".router")
}

// via checks that the router of a site is attached to a meshd gateway. A name that is not in the inventory causes only
// a warning, because the mesh may have further gateways.
func (c *checker) via(s *Site, field string) {
	i, ok := c.hosts[s.Via]
	switch {
	case s.Via == "" || c.Broken(field): // already reported
	case !ok:
		if !c.Wrong("hosts") {
			c.Warn(field, fmt.Sprintf("there is no host %s: its manual steps are printed but not checked", s.Via), c.suggest(s.Via, c.meshGateways(), "a host of role gateway"))
		}
	case c.Broken(fmt.Sprintf("hosts[%d]", i)): // already reported at that host
	case !slices.Contains(c.meshGateways(), s.Via):
		c.Fault(field, fmt.Sprintf("%s is not a gateway of a site with mesh: meshd (line %d)", s.Via, c.inv.Hosts[i].Line), c.suggest(s.Via, c.meshGateways(), "a host of role gateway"))
	}
}

// meshGateways returns the sorted names of the gateways of all sites with MeshMeshd.
func (c *checker) meshGateways() []string {
	var names []string
	for _, s := range c.inv.Sites {
		if s.Mesh == MeshMeshd {
			names = append(names, s.Gateways...)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// router checks that the OpenVPN router of a site has an address in a LAN of the site, and that no host has that address.
func (c *checker) router(s *Site, field string) {
	a := s.Router.Address
	if c.Broken(field) {
		return
	}
	same := func(h *Host) bool { return h.NodeIP == a }
	switch h := find(c.inv.Hosts, same); {
	case !a.IsValid():
		c.Fault(field, fmt.Sprintf("site %s does not say where its router is", s.Name), "\"router: {address: ADDRESS, interface: TUNNEL}\"")
		// A prefix that could not be parsed may contain the address, and so counts as a match.
	case !slices.ContainsFunc(s.Prefixes, func(p netip.Prefix) bool { return !p.IsValid() || p.Contains(a) }):
		c.Fault(field+".address", fmt.Sprintf("%s is in no prefix of site %s", a, s.Name), "an address in "+list(s.Prefixes))
	case h != nil:
		c.Fault(field+".address", fmt.Sprintf("%s is the address of %s (line %d)", a, h.Name, h.Line), "that of the router")
	}
}

// gateway checks that an entry in a site's list of gateways names a host of that site with the role Gateway.
func (c *checker) gateway(s *Site, name, field string) {
	i, ok := c.hosts[name]
	if !ok {
		c.unknownHost(name, field)
		return
	}
	h := &c.inv.Hosts[i]
	switch {
	case c.Broken(fmt.Sprintf("hosts[%d]", i)): // already reported at that host
	case !h.Is(Gateway):
		c.Fault(field, fmt.Sprintf("%s does not have the role gateway (line %d)", name, h.Line), "roles: [gateway] at that host")
	case h.Site != s.Name:
		c.Fault(field, fmt.Sprintf("%s is in site %s (line %d)", name, h.Site, h.Line), "a gateway in site "+s.Name)
	}
}
