package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// outboundChain returns the chain that rejects the sources that may not enter the overlay. Other sites accept only
// announced sources, but a masquerade rule gives such a source to any packet, so this host must filter before SNAT.
//
// Besides the announced prefixes, the chain knows three classes of unannounced sources (d.outbound):
//   - Selected sources pass: a foreign rule sends them into the mesh on purpose, as "-o pm0 -j MASQUERADE" does.
//   - Blocked subnets are rejected: only a general SNAT rule, meant for the internet, would let them in.
//   - Containers and virtual machines of this host pass.
//
// The first rule that matches decides, and the last rule rejects the rest.
func outboundChain(d Desired, foreign foreignNAT) chainRules {
	c := chainRules{chain: &nftables.Chain{Name: "outbound"}}
	pass := func(match []expr.Any) {
		c.rules = append(c.rules, slices.Concat(match, withVerdict(expr.VerdictReturn)))
	}
	reject := func(match []expr.Any) {
		c.rules = append(c.rules, slices.Concat(match, count(), jumpTo(rejectChain)))
	}
	// passPrefixes passes the prefixes that contain d.Address, or with !withAddress, the prefixes that do not.
	passPrefixes := func(withAddress bool) {
		for _, p := range d.Prefixes {
			if p.Contains(d.Address) == withAddress {
				pass(matchAddress(p, source))
			}
		}
	}
	// A forwarded packet must not have the gateway's own address as its source, because other sites would take it for a
	// packet of the gateway. So that address is rejected before the prefixes that contain it pass.
	passPrefixes(false) // first, because these rules match most packets
	if d.Address.IsValid() {
		reject(matchAddress(cidr.Host(d.Address), source))
	}
	passPrefixes(true)
	for _, a := range d.meshAttached() { // the endpoint of such a tunnel has checked the sources
		pass(matchInput(a.Link))
	}
	for _, uplink := range d.Exit.Uplinks { // the replies from the internet at an exit node
		pass(slices.Concat(matchInput(uplink), matchReply(), matchStatus(ctSourceNAT, true)))
	}
	if foreign.present { // published ports, port forwards and Kubernetes services
		pass(matchStatus(ctDestinationNAT, true))
	}
	// A selector with a source prefix overrides the blocked subnets. A selector for any source does not.
	for _, s := range d.outbound.selected {
		if s.from.Bits() > 0 {
			pass(s.match())
		}
	}
	for _, s := range d.outbound.blocked {
		reject(matchAddress(s.Prefix, source))
	}
	for _, s := range d.outbound.selected {
		if s.from.Bits() == 0 {
			pass(s.match())
		}
	}
	for _, link := range d.outbound.containers {
		pass(matchInput(link))
	}
	if d.logGroup != 0 {
		c.rules = append(c.rules, logDrop(d))
	}
	reject(nil) // all remaining packets
	return c
}

// Blocked returns the directly connected subnets that only our table keeps out of the overlay.
func (f *Firewall) Blocked() []Subnet {
	f.lock()
	defer f.unlock()
	return f.foreignNAT.outbound.blocked
}

// Admits reports whether an unannounced source on an interface may enter the overlay: a container, or a host of a
// network that a foreign rule has selected.
func (f *Firewall) Admits(link string, from netip.Addr) bool {
	o := f.admitted.Load()
	if o == nil {
		return false
	}
	selects := func(s selector) bool {
		namesSource := s.link == "" && s.from.Bits() > 0 // a selector for every interface and every source does not count
		return (s.link == link || namesSource) && s.from.Contains(from)
	}
	return slices.Contains(o.containers, link) || slices.ContainsFunc(o.selected, selects)
}
