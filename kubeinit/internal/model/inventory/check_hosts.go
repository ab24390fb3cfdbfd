package inventory

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// host checks the roles, site, address, labels, taints and SSH user of one host.
func (c *checker) host(h *Host, field string) {
	first := map[string]string{}
	for i, r := range h.Roles {
		c.unique(first, string(r), fmt.Sprintf("%s.roles[%d]", field, i), "each role once")
	}
	if !c.Broken(field + ".roles") {
		c.roles(h, field+".roles")
	}
	c.siteAndAddress(h, field)
	c.hostLabels(h, field)
	taints := map[string]string{}
	for i, t := range h.Taints {
		c.unique(taints, t.Key+":"+t.Effect, fmt.Sprintf("%s.taints[%d]", field, i), "each key and effect once")
	}
	if !h.IsNode() && len(h.Labels)+len(h.Taints) > 0 && !c.Broken(field) {
		c.Fault(field, fmt.Sprintf("%s has labels or taints, but is not a node", h.Name), "labels and taints only on control planes and workers")
	}
	if h.SSH.User != DefaultUser && !h.SSH.Sudo && !c.Broken(field+".ssh") {
		c.Fault(field+".ssh", fmt.Sprintf("user %s is not root, and sudo is not on", h.SSH.User), "sudo: true")
	}
}

// roles checks that a host has roles that can be combined, and that a gateway is listed at its site.
func (c *checker) roles(h *Host, field string) {
	c.atLeastOne(field, len(h.Roles), "control-plane, worker, loadbalancer or gateway")
	if h.Is(LoadBalancer) && h.Is(ControlPlane) {
		c.Fault(field, "a control plane cannot be the load balancer as well: both need port 6443", "a host of its own for the load balancer")
	}
	if site := c.sites[h.Site]; h.Is(Gateway) && site != nil && !slices.Contains(site.Gateways, h.Name) && !c.Broken("sites") {
		c.Fault(field, fmt.Sprintf("%s has the role gateway, and site %s (line %d) does not name it", h.Name, site.Name, site.Line), "gateways: ["+h.Name+"] at that site")
	}
}

// siteAndAddress checks that a host's site exists, and that its nodeIP is a usable address in a prefix of that site.
// The nodeIP of a node must also have the address family of the pods.
func (c *checker) siteAndAddress(h *Host, field string) {
	if c.Broken(field + ".site") {
		return
	}
	site := c.sites[h.Site]
	if site == nil {
		// If the name of some site could not be parsed, the host may refer to that site.
		if !c.Wrong("sites") && find(c.inv.Sites, func(s *Site) bool { return s.Name == "" }) == nil {
			c.Fault(field+".site", fmt.Sprintf("there is no site %s", h.Site), c.suggest(h.Site, slices.Sorted(maps.Keys(c.sites)), "the name of a site"))
		}
		return
	}
	if c.Broken(field+".nodeIP") || len(site.Prefixes) == 0 {
		return
	}
	i := slices.IndexFunc(site.Prefixes, func(p netip.Prefix) bool { return p.Contains(h.NodeIP) })
	if i < 0 {
		if !slices.Contains(site.Prefixes, netip.Prefix{}) { // a prefix that could not be parsed may contain the address
			c.Fault(field+".nodeIP", fmt.Sprintf("%s is in no prefix of site %s", h.NodeIP, site.Name), "an address in "+list(site.Prefixes))
		}
		return
	}
	if p := site.Prefixes[i]; IsNetworkOrBroadcast(h.NodeIP, p) {
		c.Fault(field+".nodeIP", fmt.Sprintf("%s is the first or last address of %s, which no host can have", h.NodeIP, p), "one between them")
	}
	pods := c.inv.Cluster.PodSupernet
	familyKnown := !c.Broken("cluster.podSupernet") && !c.Broken("cluster.serviceSubnet")
	if h.IsNode() && familyKnown && h.NodeIP.Is4() != pods.Addr().Is4() {
		c.Fault(field+".nodeIP", fmt.Sprintf("%s is %s, and podSupernet %s is %s", h.NodeIP, family(h.NodeIP), pods, family(pods.Addr())), "both of one family")
	}
}

// list joins prefixes with "or", for a message.
func list(prefixes []netip.Prefix) string {
	out := make([]string, len(prefixes))
	for i, p := range prefixes {
		out[i] = p.String()
	}
	return strings.Join(out, " or ")
}

// IsNetworkOrBroadcast reports whether an address is the first or the last of an IPv4 subnet, which no host can have.
// A /31 or a /32 has no such addresses.
func IsNetworkOrBroadcast(a netip.Addr, p netip.Prefix) bool {
	return p.Addr().Is4() && p.Bits() < 31 && (a == p.Addr() || a == broadcast(p))
}

// broadcast is the last address of an IPv4 prefix.
func broadcast(p netip.Prefix) netip.Addr {
	b := p.Addr().As4()
	for i := p.Bits(); i < 32; i++ {
		b[i/8] |= 1 << (7 - i%8) // sets host bit i, counted from the left
	}
	return netip.AddrFrom4(b)
}

// reservedLabels are the labels that a node gets from another source. The values are the advice for the operator.
var reservedLabels = map[string]string{
	"topology.kubernetes.io/region": "\"region:\" at the site",
	"topology.kubernetes.io/zone":   "\"zone:\" at the site",
	"kubernetes.io/hostname":        "nothing: the kubelet sets it",
	"kubernetes.io/arch":            "nothing: the kubelet sets it",
	"kubernetes.io/os":              "nothing: the kubelet sets it",
}

// hostLabels refuses the reservedLabels on a host.
func (c *checker) hostLabels(h *Host, field string) {
	for _, k := range slices.Sorted(maps.Keys(h.Labels)) {
		if want, ok := reservedLabels[k]; ok {
			c.Fault(field+".labels["+k+"]", "this label cannot be set on a host", want)
		}
	}
}

// addresses reports hosts that share a nodeIP or an SSH destination. The same SSH address behind different jump hosts
// counts as different destinations.
func (c *checker) addresses() {
	ips, destinations := map[string]string{}, map[string]string{}
	for i, h := range c.inv.Hosts {
		field := fmt.Sprintf("hosts[%d]", i)
		if h.NodeIP.IsValid() && !c.unique(ips, h.NodeIP.String(), field+".nodeIP", "an address of its own for each host") {
			continue // the SSH address defaults to the nodeIP, and would cause a second fault
		}
		destination := fmt.Sprintf("%s:%d by %s", h.SSH.Address, h.SSH.Port, h.SSH.Jump)
		if h.SSH.Address == "" || c.Broken(field+".ssh") {
			continue
		}
		if earlier, ok := destinations[destination]; ok {
			c.Fault(field+".ssh", fmt.Sprintf("%s port %d is the host in line %d already", h.SSH.Address, h.SSH.Port, c.Line(earlier)), "an address or port of its own for each host")
			continue
		}
		destinations[destination] = field
	}
}

// jumps follows each host's chain of SSH jump hosts, and reports unknown hosts and loops. A chain ends at a host that
// is reached directly, or at a jump host of the form user@address.
func (c *checker) jumps() {
	for i := range c.inv.Hosts {
		h, field := &c.inv.Hosts[i], fmt.Sprintf("hosts[%d].ssh.jump", i)
		if h.SSH.Jump == "" || c.Broken(field) {
			continue
		}
		chain := []string{h.Name}
		for next := h.SSH.Jump; next != "" && !strings.Contains(next, "@"); {
			j, ok := c.hosts[next]
			if !ok {
				if len(chain) == 1 { // an unknown name later in the chain is reported at the host that names it
					c.unknownHost(next, field)
				}
				break
			}
			chain = append(chain, next)
			if next == h.Name {
				c.Fault(field, "forms a loop: "+strings.Join(chain, ", "), "a chain of hosts that begins with one that is reached directly")
				break
			}
			if len(chain) > len(c.inv.Hosts) { // a loop without h, which is reported at the hosts in the loop
				break
			}
			next = c.inv.Hosts[j].SSH.Jump
		}
	}
}
