package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// outboundChain rejects what may not enter the overlay. Other sites accept only announced sources, but a masquerade rule
// gives such a source to any packet, so this host must filter before the translation.
func outboundChain(d Desired, others translation) chainRules {
	c := chainRules{chain: &nftables.Chain{Name: "outbound"}}
	pass := func(match []expr.Any) { c.rules = append(c.rules, slices.Concat(match, decide(expr.VerdictReturn))) }
	reject := func(match []expr.Any) {
		c.rules = append(c.rules, slices.Concat(match, []expr.Any{&expr.Counter{}}, jumpTo(rejectChain)))
	}
	if d.Address.IsValid() { // other sites take this source for the gateway itself
		reject(matchAddress(cidr.Host(d.Address), source))
	}
	for _, p := range d.Prefixes {
		pass(matchAddress(p, source))
	}
	for _, a := range d.Attached { // their endpoints check the sources
		pass(matchLink(expr.MetaKeyIIFNAME, a.Link))
	}
	for _, uplink := range d.Exit.Uplinks {
		pass(slices.Concat(matchLink(expr.MetaKeyIIFNAME, uplink), matchReply(), matchStatus(ctSourceNAT, true)))
	}
	if others.any { // published ports, port forwards and Kubernetes services
		pass(matchStatus(ctDestinationNAT, true))
	}
	for _, s := range d.outbound.chosen {
		if s.from.Bits() > 0 {
			pass(s.match())
		}
	}
	for _, s := range d.outbound.blocked {
		reject(matchAddress(s.Prefix, source))
	}
	for _, s := range d.outbound.chosen {
		if s.from.Bits() == 0 {
			pass(s.match())
		}
	}
	for _, link := range d.outbound.containers {
		pass(matchLink(expr.MetaKeyIIFNAME, link))
	}
	if d.logGroup != 0 {
		c.rules = append(c.rules, logDrop(d))
	}
	reject(nil)
	return c
}

// Blocked returns the directly connected subnets that only our table keeps out of the overlay.
func (f *Firewall) Blocked() []Subnet {
	f.turn <- struct{}{}
	defer func() { <-f.turn }()
	return f.others.outbound.blocked
}

// Admits reports whether an unannounced source on an interface may enter the overlay: a container, or a host of a
// network that a foreign rule has chosen.
func (f *Firewall) Admits(link string, from netip.Addr) bool {
	o := f.admitted.Load()
	return o != nil && (slices.Contains(o.containers, link) || slices.ContainsFunc(o.chosen, func(s selector) bool {
		return (s.link == link || s.link == "" && s.from.Bits() > 0) && s.from.Contains(from)
	}))
}

// foreignRules are the base chains of other programs that a forwarded packet passes.
type foreignRules struct{ forward, sourceNAT []foreignChain }

// outbound decides about the sources that are not announced. wasBlocked is from the previous decision.
func (r foreignRules) outbound(link string, d Desired, wasBlocked []Subnet) (o outbound) {
	overlay := Network{Link: link, Index: int(indexOf(link))}
	// translate returns what the rules do with the packet of a subnet. In doubt, the translation is left to them.
	translate := func(subnet netip.Prefix, p packet) fate {
		f := r.fateOf(p)
		if f == masquerade && subnet.Addr().Is4() && d.Source.IsValid() {
			o.masqueraded = append(o.masqueraded, subnet)
		}
		return f
	}
	o.chosen = r.chosenByNAT(overlay, d)
	for _, s := range o.chosen {
		to := d.far(s.from)
		if s.to.Bits() > 0 {
			to = s.to.Addr()
		}
		if s.from.Bits() > 0 {
			translate(s.from, packetFrom(Network{Link: s.link}, s.from).towards(overlay, to))
		}
	}
	for _, n := range d.Networks {
		if n.Virtual != hostnet.NotVirtual && len(n.Subnets) == 0 { // pods with host routes
			o.containers = append(o.containers, n.Link)
		}
		for _, prefix := range n.Subnets {
			subnet, p := Subnet{n.Link, prefix}, packetFrom(n, prefix).towards(overlay, d.far(prefix))
			switch f := translate(prefix, p); {
			case n.Uplink || cidr.CoveredBy(prefix, d.Prefixes):
			case len(r.sourceNAT) == 0 && slices.Contains(wasBlocked, subnet): // between the flush and the load of a firewall restart
				o.blocked = append(o.blocked, subnet)
			case mayHaveContainers(n, prefix, f, d) && r.admitContainers(&o, n, prefix, overlay, d):
			case (f == masquerade || f == translated) && len(choice{d.Remote, isSourceNAT}.in(r.sourceNAT, p, prefix)) == 0:
				o.blocked = append(o.blocked, subnet)
			}
		}
	}
	o.containers, o.masqueraded = slices.Compact(o.containers), cidr.Sorted(o.masqueraded)
	return o
}

// mayHaveContainers reports whether a subnet looks like one of containers or virtual machines. intoOverlay is the fate
// of its packets for other sites.
func mayHaveContainers(n Network, subnet netip.Prefix, intoOverlay fate, d Desired) bool {
	virtual := n.Virtual == hostnet.VirtualNetwork || n.Virtual == hostnet.VirtualCable && intoOverlay != untouched
	return virtual && !slices.ContainsFunc(d.Prefixes, subnet.Overlaps)
}

// admitContainers adds to o what a subnet of containers may send into the overlay, and reports whether there is any
// such packet. A restriction of one subnet holds for the whole interface, and so for both address families.
func (r foreignRules) admitContainers(o *outbound, n Network, subnet netip.Prefix, overlay Network, d Desired) bool {
	from := func(s netip.Prefix) packet { return packetFrom(n, s).towards(overlay, d.far(s)) }
	if !slices.ContainsFunc(n.Subnets, func(s netip.Prefix) bool { return r.restricted(from(s), d) }) {
		o.containers = append(o.containers, n.Link)
		return true
	}
	accepted := choice{d.Remote, acceptsSender}.in(r.forward, from(subnet), subnet)
	for _, s := range accepted {
		s.link = n.Link
		o.chosen = append(o.chosen, s)
	}
	return len(accepted) > 0
}

// restricted reports whether the firewall restricts the sender of p towards an announced LAN. Such a sender must not
// appear at other sites with an address of that LAN. Container engines isolate their bridges from each other, so
// announced bridges count only if no LAN is open to the sender. While no LAN is announced, the granted LANs count.
func (r foreignRules) restricted(p packet, d Desired) bool {
	for _, prefixes := range [][]netip.Prefix{d.Prefixes, d.Granted} {
		var open, closed bool
		for _, lan := range d.Networks {
			for _, subnet := range lan.Subnets {
				at := slices.IndexFunc(prefixes, subnet.Overlaps)
				if lan.Link == p.in || familyOf(subnet) != p.family || at < 0 {
					continue
				}
				if prefixes[at].Bits() > subnet.Bits() {
					subnet = prefixes[at]
				}
				drops := slices.ContainsFunc(r.forward, func(c foreignChain) bool { return c.restricts(p.towards(lan, lastHost(subnet)), p) })
				if drops && lan.Virtual != hostnet.VirtualNetwork {
					return true
				}
				open, closed = open || !drops, closed || drops
			}
		}
		if open || closed {
			return !open
		}
	}
	return false
}

// restricts reports whether the chain drops packets for a LAN by default, whatever its exceptions are, or has a drop
// rule for the sender that does not apply towards the overlay. An ipset cannot be read here, and may contain the LAN.
func (c foreignChain) restricts(toLAN, toOverlay packet) bool {
	if !c.sees(toLAN) {
		return false
	}
	lan, overlay := c.rules.follow(c.base, toLAN), c.rules.follow(c.base, toOverlay)
	return lan.drop || slices.ContainsFunc(lan.drops, func(d dropRule) bool {
		return d.namesSender && (!slices.Contains(overlay.drops, d) || slices.ContainsFunc(d.rule.Exprs, matchesIPSet))
	})
}

func matchesIPSet(e expr.Any) bool {
	m, ok := e.(*expr.Match)
	return ok && m.Name == "set"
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
