package policy

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// ClientsAt makes Filter.FromClients of a member, whose OpenVPN clients have the addresses in sources. The filter gives the
// verdicts that the signed rules have at the peers of the member's organisation. A peer with HasLocalAllow decides alone.
// The result is nil unless a rule has a certificate of the member's site as its source, and a rule denies.
func ClientsAt(self Member, sources []netip.Prefix, signed []Rule, peers []Member) *Filter {
	namesClient := func(r Rule) bool { return r.From.Certificate != "" && r.From.Site == self.Site }
	if len(sources) == 0 || !slices.ContainsFunc(signed, namesClient) {
		return nil
	}
	f := &Filter{Groups: map[Who][]netip.Prefix{{}: sources}, Targets: make(map[Who][]netip.Prefix)}
	receivers := receiversOf(self.Organisation, peers)
	for _, r := range resolveCertificates(signed, self, peers) {
		if !r.Inbound() || !self.is(r.From) || !self.holds(r.From.Holder) {
			continue
		}
		to := r.To
		to.Internet = to.Internet || to.Site != "" && !r.Allow // see Member.rulesOf
		if _, done := f.Targets[to]; !done {
			f.Targets[to] = targetsOf(r, receivers)
		}
		r.To = to
		switch from := r.From.Prefix; {
		case len(f.Targets[to]) == 0:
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

// receiversOf returns the peers that apply the signed rules of an organisation. Their Prefixes are the destinations for which
// they have the longest prefix.
func receiversOf(organisation string, peers []Member) (receivers []Member) {
	var all []netip.Prefix
	for _, peer := range peers {
		all = append(all, peer.Prefixes...)
	}
	all = cidr.Sorted(all)
	for _, peer := range peers {
		if peer.Organisation != organisation || peer.HasLocalAllow {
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
			peer.NotInternet = cidr.Normalize(slices.Concat(site.Private, peer.Granted))
		}
		receivers = append(receivers, peer)
	}
	return receivers
}

// targetsOf returns the destinations to which some receivers apply a rule. It follows At.
func targetsOf(rule Rule, receivers []Member) (targets []netip.Prefix) {
	for _, m := range receivers {
		for _, r := range m.rulesOf([]Rule{rule}) {
			switch {
			case r.To.Internet:
				targets = append(targets, cidr.Intersect(m.Prefixes, cidr.Difference(site.Internet, m.NotInternet))...)
			case r.To.Prefix.IsValid():
				targets = append(targets, cidr.Intersect(m.Prefixes, []netip.Prefix{r.To.Prefix})...)
			default:
				targets = append(targets, m.Prefixes...)
			}
			if m.Standalone && m.hasOnlyAddresses() && slices.ContainsFunc(m.Granted, r.To.Prefix.Overlaps) {
				targets = append(targets, m.overlayPrefix())
			}
		}
	}
	return cidr.Normalize(targets)
}
