package inventory

import (
	"fmt"
	"net/netip"
	"slices"
)

// fillMembers generates Gateways and Prefixes for each site with MeshNode. Every host of such a site is its own
// gateway, and its nodeIP is a prefix of one address.
func (i *Inventory) fillMembers() {
	for n := range i.Sites {
		s := &i.Sites[n]
		if s.Mesh != MeshNode {
			continue
		}
		s.Gateways, s.Prefixes = nil, nil
		for _, h := range i.Hosts {
			if h.Site != s.Name {
				continue
			}
			s.Gateways = append(s.Gateways, h.Name)
			if p := netip.PrefixFrom(h.NodeIP, h.NodeIP.BitLen()); p.IsValid() && !slices.Contains(s.Prefixes, p) {
				s.Prefixes = append(s.Prefixes, p)
			}
		}
	}
}

// Members are the hosts that are members of the mesh themselves, in the order of the
// file.
func (i *Inventory) Members() []*Host {
	return i.filter(func(h *Host) bool {
		s := i.Site(h.Site)
		return s != nil && s.Mesh == MeshNode
	})
}

// members checks the sites with MeshNode. Such a site must not set prefixes or gateways, and its hosts must not have
// the role gateway. Each host needs an SSH address other than its nodeIP, because the nodeIP exists only in the mesh.
func (c *checker) members() {
	for i, s := range c.inv.Sites {
		if s.Mesh != MeshNode {
			continue
		}
		for _, key := range []string{"prefixes", "gateways"} {
			field := fmt.Sprintf("sites[%d].%s", i, key)
			if c.Written(field) && !c.Broken(field) {
				c.Fault(field, fmt.Sprintf("site %s has mesh: node, so each of its hosts is in the mesh by its nodeIP alone", s.Name), "no "+key+", or mesh: meshd")
			}
		}
	}
	for _, h := range c.inv.Members() {
		field := fmt.Sprintf("hosts[%d]", c.hosts[h.Name])
		if h.Is(Gateway) && !c.Broken(field+".roles") {
			c.Fault(field+".roles", fmt.Sprintf("site %s has mesh: node, and no gateway: %s is a member of the mesh without that role", h.Site, h.Name), "the other roles")
		}
		if h.SSH.Address == h.NodeIP.String() && !c.Broken(field+".ssh") && !c.Broken(field+".nodeIP") {
			c.Fault(c.writtenOr(field+".ssh.address", field),
				fmt.Sprintf("%s gets %s from the mesh, but must be reachable before it joins", h.Name, h.NodeIP),
				"\"ssh: {address: ADDRESS}\" with an address that it already has; nodeIP can be any unused address")
		}
	}
}

// memberAddresses returns the nodeIP of each host that is itself a member of the mesh, as a prefix of one address.
func (c *checker) memberAddresses() []network {
	var all []network
	for _, h := range c.inv.Members() {
		if h.NodeIP.IsValid() {
			all = append(all, network{netip.PrefixFrom(h.NodeIP, h.NodeIP.BitLen()), fmt.Sprintf("hosts[%d].nodeIP", c.hosts[h.Name]), "the address of " + h.Name, false})
		}
	}
	return all
}
