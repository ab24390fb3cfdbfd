package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// A gateway forwards only announced sources into the overlay, with exceptions that follow from the rules of other programs
// (docs/routing.md#which-sources-enter-the-mesh). This file evaluates those rules, and sorts the unannounced sources:
//   - "selected": a foreign rule names the overlay interface or a destination at another site, as
//     "-s 10.8.0.0/24 -o pm0 -j MASQUERADE" does. The operator wants these packets in the mesh, so they may enter.
//   - "containers": the containers and virtual machines of this host may enter, unless the firewall keeps them out of
//     the site's own LAN.
//   - "blocked": a general SNAT rule could give the subnet an announced address, as for a guest VLAN. Our table rejects
//     the subnet, and Firewall.Blocked reports it.
//
// Our table also rejects a source that is in no class.

// foreignRules are the base chains of other programs that a forwarded packet passes.
type foreignRules struct {
	forward, sourceNAT, destinationNAT []foreignChain
	filters                            inboundFilters // complete only at an exit
}

// outbound classifies the unannounced sources, by evaluating the foreign rules for a packet from each directly connected
// subnet to the overlay. wasBlocked is the field blocked of the previous result.
func (r foreignRules) outbound(link string, d Desired, wasBlocked []Subnet) (o outbound) {
	overlay := Network{Link: link, Index: int(indexOf(link))}
	// evaluateSNAT evaluates the SNAT rules for a packet of a subnet, and adds a masqueraded IPv4 subnet to o.masqueraded.
	// If the result is uncertain, our table leaves the translation to the foreign rules.
	evaluateSNAT := func(subnet netip.Prefix, p packet) snatResult {
		snat := r.snatResultOf(p)
		if snat == snatMasquerade && subnet.Addr().Is4() && d.Source.IsValid() {
			o.masqueraded = append(o.masqueraded, subnet)
		}
		return snat
	}
	// First come the sources that SNAT rules select. They need not be directly connected, so the loop over d.Networks below
	// may not reach them. This loop therefore records which of them are masqueraded.
	o.selected = r.selectedBySNAT(overlay, d)
	for _, s := range o.selected {
		to := d.remoteAddress(s.from)
		if s.to.Bits() > 0 {
			to = s.to.Addr()
		}
		if s.from.Bits() > 0 {
			evaluateSNAT(s.from, packetFrom(Network{Link: s.link}, s.from).towards(overlay, to))
		}
	}
	// Then each directly connected subnet gets its class.
	for _, n := range d.Networks {
		if n.Virtual != hostnet.NotVirtual && len(n.Subnets) == 0 { // pods with host routes
			o.containers = append(o.containers, n.Link)
		}
		for _, prefix := range n.Subnets {
			subnet := Subnet{n.Link, prefix}
			p := packetFrom(n, prefix).towards(overlay, d.remoteAddress(prefix))
			snat := evaluateSNAT(prefix, p)
			if n.Uplink || cidr.CoveredBy(prefix, d.Prefixes) { // an uplink or an announced subnet gets no class
				continue
			}
			// A firewall that restarts has no NAT rules between its flush and its load. The subnet stays blocked meanwhile.
			if len(r.sourceNAT) == 0 && slices.Contains(wasBlocked, subnet) {
				o.blocked = append(o.blocked, subnet)
				continue
			}
			if r.mayHaveContainers(n, prefix, snat, d) {
				admitted := r.admitContainers(&o, n, prefix, overlay, d)
				if admitted {
					continue
				}
			}
			if snat != snatMasquerade && snat != snatOther { // no SNAT certainly applies, so the subnet gets no class
				continue
			}
			// SNAT would give the subnet another source. The subnet is blocked unless a rule does that on purpose for the mesh.
			selected := ruleSearch{d.Remote, isSourceNAT}.find(r.sourceNAT, p, prefix)
			if len(selected) == 0 {
				o.blocked = append(o.blocked, subnet)
			}
		}
	}
	o.containers = slices.Compact(o.containers)
	o.masqueraded = cidr.Sorted(o.masqueraded)
	return o
}

// mayHaveContainers reports whether an unannounced subnet appears to have containers or virtual machines. intoOverlay is
// the effect of SNAT on the subnet's packets for other sites.
//
// A bridge without a physical port (VirtualNetwork) always counts. A single veth (VirtualCable, VirtualNested) counts only
// if an SNAT rule applies to its packets. A subnet that is partly announced never counts.
func (r foreignRules) mayHaveContainers(n Network, subnet netip.Prefix, intoOverlay snatResult, d Desired) bool {
	hasSNAT := intoOverlay != snatNone
	vethWithSNAT := n.Virtual == hostnet.VirtualCable && hasSNAT
	virtual := n.Virtual == hostnet.VirtualNetwork || vethWithSNAT
	if n.Virtual == hostnet.VirtualNested && hasSNAT {
		// This host is a container itself, so the veth may lead to a LAN or to a nested container.
		// A container engine exempts the packets within its network from its NAT rule, by interface or by destination.
		virtual = r.snatResultOf(packetFrom(n, subnet).towards(n, lastHost(subnet))) == snatNone
	}
	return virtual && !slices.ContainsFunc(d.Prefixes, subnet.Overlaps)
}

// admitContainers adds to o the packets that a container subnet may send into the overlay, and reports whether
// there is any such packet.
//
// Normally it admits the whole interface. But if the firewall keeps one of the interface's subnets out of the site's LAN,
// the whole interface is "restricted", in both address families. admitContainers then admits only the packets that a
// foreign forward rule accepts for the mesh.
func (r foreignRules) admitContainers(o *outbound, n Network, subnet netip.Prefix, overlay Network, d Desired) bool {
	from := func(s netip.Prefix) packet { return packetFrom(n, s).towards(overlay, d.remoteAddress(s)) }
	if !slices.ContainsFunc(n.Subnets, func(s netip.Prefix) bool { return r.restricted(from(s), d) }) {
		o.containers = append(o.containers, n.Link)
		return true
	}
	accepted := ruleSearch{d.Remote, acceptsSender}.find(r.forward, from(subnet), subnet)
	for _, s := range accepted {
		s.link = n.Link
		o.selected = append(o.selected, s)
	}
	return len(accepted) > 0
}

// restricted reports whether the firewall keeps the sender of p out of an announced LAN. Such a sender must not appear at
// other sites with an address of that LAN.
//
// A drop towards any announced LAN makes the sender restricted. A bridge of containers is an exception, because container
// engines isolate their bridges from each other. So a drop towards an announced bridge counts only if the sender reaches
// no announced network at all. While no LAN is announced, the granted LANs count instead.
func (r foreignRules) restricted(p packet, d Desired) bool {
	for _, prefixes := range [][]netip.Prefix{d.Prefixes, d.Granted} {
		var open, closed bool // the sender reaches some LAN; the sender is kept out of some bridge
		for _, lan := range d.Networks {
			for _, subnet := range lan.Subnets {
				at := slices.IndexFunc(prefixes, subnet.Overlaps)
				if lan.Link == p.in || familyOf(subnet) != p.family || at < 0 {
					continue
				}
				if prefixes[at].Bits() > subnet.Bits() { // only a part of the subnet is in the mesh
					subnet = prefixes[at]
				}
				toLAN := p.towards(lan, lastHost(subnet))
				drops := slices.ContainsFunc(r.forward, func(c foreignChain) bool { return c.restricts(toLAN, p) })
				if drops && lan.Virtual != hostnet.VirtualNetwork {
					return true
				}
				open = open || !drops
				closed = closed || drops
			}
		}
		if open || closed { // these prefixes have a network to judge by
			return !open
		}
	}
	return false
}

// restricts reports whether the chain keeps a sender out of a LAN. toLAN and toOverlay are packets of that sender.
// The chain does so if it drops the packets for the LAN by default, whatever its exceptions are. It also does so if it has
// a drop rule for the sender that may apply towards the LAN, and does not apply towards the overlay.
func (c foreignChain) restricts(toLAN, toOverlay packet) bool {
	if !c.sees(toLAN) {
		return false
	}
	lan := c.rules.evaluate(c.base, toLAN)
	overlay := c.rules.evaluate(c.base, toOverlay)
	return lan.drop || slices.ContainsFunc(lan.drops, func(d dropRule) bool {
		onlyTowardsLAN := !slices.Contains(overlay.drops, d)
		usesIPSet := slices.ContainsFunc(d.rule.Exprs, matchesIPSet) // an ipset cannot be read here, and may contain the LAN
		return d.namesSender && (onlyTowardsLAN || usesIPSet)
	})
}

func matchesIPSet(e expr.Any) bool {
	m, ok := e.(*expr.Match)
	return ok && m.Name == "set"
}

// packetFrom returns a packet of a host in a subnet of n.
func packetFrom(n Network, subnet netip.Prefix) packet {
	return packet{family: familyOf(subnet), in: n.Link, inIndex: uint32(n.Index), from: lastHost(subnet)}
}

// towards returns p with a destination behind n.
func (p packet) towards(n Network, to netip.Addr) packet {
	p.out = n.Link
	p.outIndex = uint32(n.Index)
	p.to = to
	return p
}

// remoteAddress returns an address in the overlay with the family of p.
func (d Desired) remoteAddress(p netip.Prefix) netip.Addr {
	if p.Addr().Is4() {
		return d.RemoteAddress
	}
	return d.Address
}

// lastHost returns the last host address of a prefix. The first addresses often belong to routers, and have rules
// of their own.
func lastHost(p netip.Prefix) netip.Addr {
	if p.Bits() < 31 {
		return cidr.Last(p).Prev() // the last address is the broadcast address
	}
	return cidr.Last(p)
}
