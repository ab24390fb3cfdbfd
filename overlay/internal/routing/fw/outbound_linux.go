package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// outboundChain drops what may not enter the overlay. Other sites accept only announced sources, but a masquerade rule
// gives such a source to any packet, so this host must filter before the translation.
func outboundChain(d Desired, others translation) chainRules {
	c := chainRules{chain: &nftables.Chain{Name: "outbound"}}
	pass := func(match []expr.Any) { c.rules = append(c.rules, slices.Concat(match, decide(expr.VerdictReturn))) }
	drop := func(match []expr.Any) {
		c.rules = append(c.rules, slices.Concat(match, []expr.Any{&expr.Counter{}}, decide(expr.VerdictDrop)))
	}
	for _, p := range d.Prefixes {
		pass(matchAddress(p, source))
	}
	for _, a := range d.Attached { // their endpoints check the sources
		pass(matchLink(expr.MetaKeyIIFNAME, a.Link))
	}
	if others.any { // published ports, port forwards and Kubernetes services
		pass(matchStatus(ctDestinationNAT, true))
	}
	for _, p := range d.outbound.chosen {
		if p.Bits() > 0 {
			pass(matchAddress(p, source))
		}
	}
	for _, s := range d.outbound.blocked {
		drop(matchAddress(s.Prefix, source))
	}
	for _, p := range d.outbound.chosen {
		if p.Bits() == 0 {
			pass(matchFamily(familyOf(p)))
		}
	}
	for _, link := range d.outbound.containers {
		pass(matchLink(expr.MetaKeyIIFNAME, link))
	}
	drop(nil)
	return c
}

// Blocked returns the directly connected subnets that only our table keeps out of the overlay.
func (f *Firewall) Blocked() []Subnet {
	f.turn <- struct{}{}
	defer func() { <-f.turn }()
	return f.others.outbound.blocked
}

// foreignRules are the base chains of other programs that a forwarded packet passes.
type foreignRules struct{ forward, sourceNAT []foreignChain }

// outbound decides about the sources that are not announced.
func (r foreignRules) outbound(link string, d Desired) (o outbound) {
	overlay := Network{Link: link, Index: int(indexOf(link))}
	// translate returns what the rules do with the packet of a subnet. In doubt, the translation is left to them.
	translate := func(subnet netip.Prefix, p packet) fate {
		f := r.fateOf(p)
		if f == masquerade && subnet.Addr().Is4() && d.Source.IsValid() {
			o.masqueraded = append(o.masqueraded, subnet)
		}
		return f
	}
	for _, all := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		everywhere := netip.PrefixFrom(all, 0)
		o.chosen = append(o.chosen, r.chosen(packet{family: familyOf(everywhere), out: link, outIndex: uint32(overlay.Index)}, everywhere)...)
	}
	for _, p := range o.chosen {
		if p.Bits() > 0 {
			translate(p, packetFrom(Network{}, p).towards(overlay, d.far(p)))
		}
	}
	for _, n := range d.Networks {
		containers := n.Virtual != hostnet.NotVirtual && len(n.Subnets) == 0 // pods with host routes
		for _, subnet := range n.Subnets {
			p := packetFrom(n, subnet).towards(overlay, d.far(subnet))
			switch f := translate(subnet, p); {
			case n.Uplink || cidr.CoveredBy(subnet, d.Prefixes):
			case r.hasContainers(n, subnet, f, d):
				containers = true
			case (f == masquerade || f == translated) && len(r.chosen(p, subnet)) == 0:
				o.blocked = append(o.blocked, Subnet{n.Link, subnet})
			}
		}
		if containers {
			o.containers = append(o.containers, n.Link)
		}
	}
	o.masqueraded = cidr.Sorted(o.masqueraded)
	return o
}

// hasContainers reports whether a subnet has containers or virtual machines that may use this host's address in the
// mesh. intoOverlay is the fate of their packets for other sites.
func (r foreignRules) hasContainers(n Network, subnet netip.Prefix, intoOverlay fate, d Desired) bool {
	if n.Virtual == hostnet.NotVirtual || slices.ContainsFunc(d.Prefixes, subnet.Overlaps) {
		return false
	}
	p := packetFrom(n, subnet)
	// Docker, Podman, libvirt and LXD exempt the traffic within the subnet from their masquerade rule.
	if n.Virtual == hostnet.VirtualCable && (intoOverlay == untouched || r.fateOf(p.towards(n, p.from)) != untouched) {
		return false
	}
	return !r.isolated(p, d)
}

// isolated reports whether the firewall keeps the sender of p out of all announced LANs. Such a sender must not appear
// at other sites with an address of these LANs.
func (r foreignRules) isolated(p packet, d Desired) (isolated bool) {
	for _, lan := range d.Networks {
		for _, subnet := range lan.Subnets {
			if lan.Link == p.in || familyOf(subnet) != p.family || !slices.ContainsFunc(d.Prefixes, subnet.Overlaps) {
				continue
			}
			if isolated = r.drops(p.towards(lan, lastHost(subnet))); !isolated {
				return false
			}
		}
	}
	return isolated
}

// drops reports whether a chain is certain to drop a packet.
func (r foreignRules) drops(p packet) bool {
	return slices.ContainsFunc(r.forward, func(c foreignChain) bool {
		if !c.sees(p) {
			return false
		}
		o := c.rules.follow(c.base, p)
		return o.drop && !o.maybe
	})
}

// fateOf returns what the chains do with the source of a packet that has no mark.
func (r foreignRules) fateOf(p packet) (all fate) {
	p.unmarked = true
	for _, c := range r.sourceNAT {
		if c.sees(p) {
			f, _ := (&walk{rs: c.rules, p: p, left: ruleLimit}).source(c.base, depthLimit)
			all = max(all, f)
		}
	}
	return all
}

// chosen is walk.chosenSources for all chains.
func (r foreignRules) chosen(p packet, within netip.Prefix) (found []netip.Prefix) {
	for _, c := range r.sourceNAT {
		if c.sees(p) {
			found = append(found, (&walk{rs: c.rules, p: p, left: ruleLimit}).chosenSources(c.base, within, false, depthLimit)...)
		}
	}
	return cidr.Sorted(found)
}

// packetFrom returns a packet of a host in a subnet of n.
func packetFrom(n Network, subnet netip.Prefix) packet {
	return packet{family: familyOf(subnet), in: n.Link, inIndex: uint32(n.Index), from: lastHost(subnet)}
}

// towards returns p with a destination behind n.
func (p packet) towards(n Network, to netip.Addr) packet {
	p.out, p.outIndex, p.to = n.Link, uint32(n.Index), to
	return p
}

// far returns an address in the overlay with the family of p.
func (d Desired) far(p netip.Prefix) netip.Addr {
	if p.Addr().Is4() {
		return d.Far
	}
	return d.Address
}
