package policy

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// ClientsAt makes Filter.FromClients of the gateway self, whose OpenVPN clients have the addresses in sources.
//
// Normally the gateway of the destination applies a rule. But other sites learn late which certificate has an address,
// so they may apply a rule for cert:SITE/NAME to the wrong client. The client's own gateway therefore applies the signed
// rules in advance, as the peers of its organisation would.
//
// The result is nil unless a rule has a certificate of self's site as its source, and a rule denies.
func ClientsAt(self Member, sources []netip.Prefix, signed []Rule, peers []Member) *Filter {
	namesClient := func(r Rule) bool { return r.From.isCertificateAt(self.Site) }
	if len(sources) == 0 || !slices.ContainsFunc(signed, namesClient) {
		return nil
	}
	// In this filter, the source any stands for the clients.
	f := &Filter{Groups: map[Who][]netip.Prefix{{}: sources}, Targets: make(map[Who][]netip.Prefix)}
	receivers := receiversOf(self.Organisation, peers)
	for _, r := range resolveCertificates(signed, self, peers) {
		if !r.Inbound() || !self.is(r.From) || !self.holds(r.From.Holder) {
			continue // the rule cannot match a connection from a client of this gateway
		}
		to := r.To
		if to.Site != "" && !r.Allow {
			// A deny rule for the site of an exit also covers the internet (see Member.rulesOf). That rule therefore
			// needs another key in Targets than an allow rule for the same site.
			to.Internet = true
		}
		if _, done := f.Targets[to]; !done {
			f.Targets[to] = targetsOf(r, receivers)
		}
		r.To = to
		// Limit the source of the rule to the addresses of the clients.
		switch from := r.From.Prefix; {
		case len(f.Targets[to]) == 0: // no peer applies the rule
		case from.IsValid():
			for _, p := range cidr.Intersect([]netip.Prefix{from}, sources) {
				r.From = Who{Prefix: p}
				f.Rules = append(f.Rules, r)
			}
		default:
			r.From = Who{}
			f.Rules = append(f.Rules, r)
		}
	}
	if !f.Denies() {
		return nil
	}
	return f
}

// receiversOf returns the peers of an organisation. In each result, Prefixes has
// the destinations that are routed to that peer. These are the peer's prefixes and the part of the internet for which
// the peer is the exit, less any longer prefix of any peer, because the longest prefix wins.
func receiversOf(organisation string, peers []Member) (receivers []Member) {
	var all []netip.Prefix
	for _, peer := range peers {
		all = append(all, peer.Prefixes...)
	}
	all = cidr.Sorted(all)
	for _, peer := range peers {
		if peer.Organisation != organisation {
			continue
		}
		var routed []netip.Prefix
		for _, p := range slices.Concat(peer.Prefixes, peer.Internet) {
			longer := slices.Clone(cidr.Within(p, all, netip.Prefix.Addr))
			longer = slices.DeleteFunc(longer, func(other netip.Prefix) bool { return other.Bits() <= p.Bits() })
			routed = append(routed, cidr.Subtract(p, longer)...)
		}
		peer.Prefixes = routed
		if len(peer.Internet) > 0 {
			// NotInternet marks the peer as an exit for rulesOf, and has the destinations that may be at its site.
			peer.NotInternet = cidr.Normalize(slices.Concat(site.Private, peer.Granted))
		}
		receivers = append(receivers, peer)
	}
	return receivers
}

// targetsOf returns the destinations to which any of the receivers applies a rule.
func targetsOf(rule Rule, receivers []Member) (targets []netip.Prefix) {
	for _, m := range receivers {
		f := At(m, []Rule{rule}, nil)
		for _, r := range f.Rules {
			switch group, isGroup := f.Targets[r.To]; {
			case isGroup:
				targets = append(targets, cidr.Intersect(m.Prefixes, group)...)
			case r.To.Prefix.IsValid():
				targets = append(targets, cidr.Intersect(m.Prefixes, []netip.Prefix{r.To.Prefix})...)
			default:
				targets = append(targets, m.Prefixes...)
			}
		}
	}
	return cidr.Normalize(targets)
}
