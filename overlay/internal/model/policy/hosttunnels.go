package policy

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// A host tunnel is an attached interface whose packets follow the routes and the firewall of the host. It can carry the
// flows between two sites instead of the overlay, and the gateway of the destination may then never see them.
//
// The verdict on a flow must not depend on its path. So a gateway with a host tunnel recognises the other sites by their
// addresses, and gives each flow of an attached interface the verdict that the flow would get through the overlay.
// Any other address counts as the gateway's own site, like the clients of a server.
//
// A router behind a host tunnel can forward the packets of any site, and translate their source to an address that no site
// has. So that address meets the deny rules for every site, and gets the allow rules for no site. The far end of a
// point-to-point tunnel can use any such address. A server accepts from a client only its own addresses and networks, so the
// other clients remain a part of this site.

// HostTunnels is what the ACL needs to know of a gateway that has host tunnels. The zero value describes any other gateway.
type HostTunnels struct {
	exist     bool
	forwarded []netip.Prefix // the attached peers that the mesh forwards for, here and at the site's other gateways
	ungranted []netip.Prefix // the far ends, and the known addresses behind the host tunnels that no member has
	others    []Member       // the gateways of other sites; each has in Prefixes the addresses that are its own
	behind    []netip.Prefix // the addresses to which the host tunnels may lead
	// hasRouter says that a tunnel leads to another router. Only then are own and unattributed set.
	hasRouter    bool
	own          []netip.Prefix // the addresses of this site
	unattributed []netip.Prefix // the sources that such a router can use, and that no site has
	routers      []site.TunnelRouter
	known        []netip.Prefix // the networks that are configured at this site, or behind one of its attachments
	host         []netip.Prefix // the addresses of this host
	// translated maps the tunnel address of an attached router to the source that the router has at other sites.
	translated map[netip.Addr]netip.Addr
}

// HostTunnelsOf returns the host tunnels of the gateway Model.Self. others are the gateways of other sites, with their
// accepted grants in Prefixes. connected are the addresses of the host's interfaces, each with the length of its subnet.
// routers are the routers behind the tunnels; the far ends of point-to-point tunnels count also if they are not listed.
func HostTunnelsOf(m *site.Model, others []Member, connected []netip.Prefix, routers ...site.TunnelRouter) HostTunnels {
	forwarded, behind := m.AttachedSources()
	if len(behind) == 0 {
		return HostTunnels{}
	}
	t := HostTunnels{exist: true, behind: behind, routers: routers, translated: make(map[netip.Addr]netip.Addr)}
	local := slices.Concat(forwarded, m.Self.Granted, m.Map.Behind(m.Self.Granted))
	for _, other := range m.Others {
		forwarded = append(forwarded, cidr.Without(other.Connected(), behind)...)
		if m.Self.SharesLAN(other.Placement) {
			local = append(local, other.Granted...)
		}
	}
	t.forwarded = cidr.Normalize(forwarded)
	own := slices.Concat(local, forwarded)
	for _, p := range connected {
		local = append(local, p.Masked())
		t.host = append(t.host, cidr.Host(p.Addr()))
	}
	t.known = slices.Concat(local, behind)
	t.others = withOwnAddresses(others, local)
	ofOthers := addressesOf(Who{}, t.others)
	var farEnds, networks, clients []netip.Prefix
	for _, r := range routers {
		farEnds = append(farEnds, r.Addresses...)
		networks = append(networks, r.Networks...)
	}
	var pointToPoint bool
	for _, a := range m.Attachments {
		farEnds = append(farEnds, a.FarEnd()...)
		for _, addr := range a.Local {
			t.host = append(t.host, cidr.Host(addr))
		}
		if a.HostTunnel != nil && a.HostTunnel.PointToPoint {
			pointToPoint = true
		} else {
			own = append(own, a.Sources()...)
			clients = append(clients, clientNetworks(a)...)
		}
	}
	own = append(own, t.host...)
	// ofClients are the sources without a site that the routers among the clients of the servers can use.
	ofClients := cidr.Difference(cidr.Normalize(clients), slices.Concat(local, forwarded))
	t.hasRouter = pointToPoint || len(routers) > 0
	switch {
	case pointToPoint:
		for member := range m.Members {
			if member.Overlay.IsValid() {
				own = append(own, cidr.Host(member.Overlay))
			}
		}
		t.own = cidr.Difference(cidr.Normalize(own), slices.Concat(ofOthers, farEnds, ofClients))
		// The host sends no reply into a tunnel for an address on another link. Every link has the link-local addresses.
		onLink := slices.DeleteFunc(local, func(p netip.Prefix) bool { return p.Addr().IsLinkLocalUnicast() })
		onLink = cidr.Difference(cidr.Normalize(onLink), farEnds)
		t.unattributed = cidr.Difference(everywhere, slices.Concat(t.own, ofOthers, onLink))
		t.behind = everywhere
	case t.hasRouter:
		t.unattributed = cidr.Difference(cidr.Normalize(slices.Concat(farEnds, ofClients)), ofOthers)
		t.own = cidr.Difference(everywhere, slices.Concat(t.unattributed, ofOthers))
		t.behind = cidr.Normalize(slices.Concat(behind, networks))
	}
	withoutGrant := cidr.Difference(cidr.Normalize(behind), m.Self.Granted)
	t.ungranted = cidr.Difference(cidr.Normalize(slices.Concat(withoutGrant, farEnds)), ofOthers)
	for _, a := range m.Attachments {
		for peer, source := range a.PeerSources {
			if !cidr.CoveredBy(cidr.Host(peer), m.Self.Announced) {
				t.translated[peer] = source
			}
		}
	}
	return t
}

// clientNetworks returns the networks behind the clients of a server, without the addresses of its clients.
func clientNetworks(server site.Attachment) []netip.Prefix {
	if server.HostTunnel == nil {
		return nil
	}
	var networks, addresses []netip.Prefix
	for _, r := range server.HostTunnel.Routers {
		networks = append(networks, r.Networks...)
	}
	for _, prefixes := range server.Certificates {
		for _, p := range prefixes {
			if p.IsSingleIP() && !slices.Contains(networks, p) {
				addresses = append(addresses, p)
			}
		}
	}
	return cidr.Difference(cidr.Normalize(networks), cidr.Sorted(addresses))
}

// withOwnAddresses removes from the prefixes of each member the longer prefixes of other members, and the local prefixes
// that are at least as long.
func withOwnAddresses(members []Member, local []netip.Prefix) []Member {
	all := addressesOf(Who{}, members)
	members = slices.Clone(members)
	for i, m := range members {
		members[i].Prefixes = nil
		for _, p := range cidr.Normalize(m.Prefixes) {
			longer := slices.Clone(cidr.Within(p, all, netip.Prefix.Addr))
			longer = slices.DeleteFunc(longer, func(q netip.Prefix) bool { return q.Bits() <= p.Bits() || slices.Contains(m.Prefixes, q) })
			inside := slices.DeleteFunc(slices.Clone(local), func(q netip.Prefix) bool { return !cidr.Covers(p, q) })
			members[i].Prefixes = append(members[i].Prefixes, cidr.Subtract(p, slices.Concat(longer, inside))...)
		}
	}
	return members
}

// addressesOf returns the addresses of the members that one end of a rule matches, sorted.
func addressesOf(w Who, members []Member) (prefixes []netip.Prefix) {
	for _, m := range members {
		prefixes = append(prefixes, m.destinations(w)...)
	}
	return cidr.Sorted(prefixes)
}

// farEndsOf returns the FarEnds of some members, sorted.
func farEndsOf(members []Member) (prefixes []netip.Prefix) {
	for _, m := range members {
		prefixes = append(prefixes, m.FarEnds...)
	}
	return cidr.Sorted(prefixes)
}

// allowsOnlyOwn reports whether a rule whose source includes this site matches only the addresses in own.
func (t HostTunnels) allowsOnlyOwn(r Rule) bool {
	return t.hasRouter && r.Allow && r.From.Site != "" && !r.From.Prefix.IsValid()
}

// appendFromSite appends a rule whose source includes this site to Filter.Within, where names are not resolved.
func (t HostTunnels) appendFromSite(within []Rule, r Rule) []Rule {
	sources := []netip.Prefix{r.From.Prefix}
	if t.allowsOnlyOwn(r) {
		sources = t.own
	}
	for _, p := range sources {
		r.From = Who{Prefix: p}
		within = t.appendWithin(within, r)
	}
	return within
}

// appendWithin appends a rule to Filter.Within. It limits a rule with OnlyForwarded, which has no source of its own, to
// the attached peers that the mesh forwards for.
func (t HostTunnels) appendWithin(within []Rule, r Rule) []Rule {
	if !t.exist || !r.OnlyForwarded {
		return append(within, r)
	}
	for _, r.From.Prefix = range t.forwarded {
		within = append(within, r)
	}
	return within
}

// otherSites is the key in Targets of Filter.BesideMesh for all addresses of other sites. No real site can have this name.
var otherSites = Who{Site: "/others"}

// GatewayFilter makes the filter that the gateway self enforces, with BesideMesh. The reconciler, the answer for one flow,
// the tests and the plan all get their verdicts on host tunnels from it. BesideMeshAt explains rules and signed.
func GatewayFilter(self Member, rules, signed []Rule, senders []Member) Filter {
	filter := EnforcedAt(self, rules, senders)
	filter.BesideMesh = BesideMeshAt(self, rules, signed)
	return filter
}

// BesideMeshAt makes Filter.BesideMesh of the gateway self. rules are all rules of that gateway, and signed those of them
// that every gateway of the organisation has. The result is nil if no host tunnel can lead to another site or router, and if
// nothing is denied.
func BesideMeshAt(self Member, rules, signed []Rule) *Filter {
	all := addressesOf(Who{}, self.HostTunnels.others)
	if len(all) == 0 && len(self.HostTunnels.routers) == 0 {
		return nil
	}
	b := newBesideMeshBuilder(self)
	b.addToOtherSites(rules, signed)
	if len(all) > 0 {
		b.filter.Targets[otherSites] = all
		b.filter.Rules = append(b.filter.Rules, Rule{Allow: true, To: otherSites})
	}
	b.addToThisSite(withExitRules(self, rules))
	if !b.filter.Denies() {
		return nil
	}
	return &b.filter
}

// besideMeshBuilder collects the rules of Filter.BesideMesh.
type besideMeshBuilder struct {
	self   Member
	filter Filter
	keys   map[destinationKey]Who // the key in Targets of each destination at other sites
}

func newBesideMeshBuilder(self Member) *besideMeshBuilder {
	filter := Filter{Groups: make(map[Who][]netip.Prefix), Targets: make(map[Who][]netip.Prefix)}
	return &besideMeshBuilder{self: self, filter: filter, keys: make(map[destinationKey]Who)}
}

// addToOtherSites adds the rules for the flows that end at other sites.
func (b *besideMeshBuilder) addToOtherSites(rules, signed []Rule) {
	self, t := b.self, b.self.HostTunnels
	// A flow to a site of this organisation meets the signed rules there, and a flow to another organisation the outbound rules.
	isForeign := func(m Member) bool { return m.Organisation != self.Organisation }
	own := slices.DeleteFunc(slices.Clone(t.others), isForeign)
	foreign := slices.DeleteFunc(slices.Clone(t.others), func(m Member) bool { return !isForeign(m) })
	for _, r := range resolveCertificates(signed, self, t.others) {
		if r.Inbound() {
			b.addTowards(own, r)
		}
	}
	for _, r := range resolveCertificates(rules, self, t.others) {
		if r.Outbound {
			b.addTowards(foreign, r)
		}
	}
}

// addToThisSite adds the rules for the remaining flows, which end at this site.
func (b *besideMeshBuilder) addToThisSite(rules []Rule) {
	t := b.self.HostTunnels
	here := At(b.self, rules, t.others)
	for _, r := range here.Rules {
		if targets, isGroup := here.Targets[r.To]; isGroup {
			b.filter.Targets[r.To] = targets
		}
		b.denyRouters(r)
		if b.resolveSource(&r) {
			b.filter.Rules = t.appendWithin(b.filter.Rules, r)
		}
	}
}

type destinationKey struct {
	to       Who
	outbound bool
}

// addTowards adds a rule for the flows that end at one of the members.
func (b *besideMeshBuilder) addTowards(members []Member, r Rule) {
	destination := destinationKey{r.To, r.Outbound}
	key, known := b.keys[destination]
	if !known {
		key = Who{Site: fmt.Sprint("/", len(b.keys))}
		b.keys[destination] = key
		b.filter.Targets[key] = addressesOf(r.To, members)
	}
	r.To = key
	if len(b.filter.Targets[key]) == 0 {
		return
	}
	b.denyRouters(r)
	if !b.resolveSource(&r) {
		return
	}
	b.filter.Rules = append(b.filter.Rules, r)

	// Other sites see an attached router with its translated source, so the rules for that source apply to its tunnel address.
	var peers []netip.Prefix
	for peer, source := range b.self.HostTunnels.translated {
		if r.From.Prefix.Contains(source) && contains(b.filter.Groups, r.From, source) {
			peers = append(peers, cidr.Host(peer))
		}
	}
	for _, p := range cidr.Sorted(peers) {
		r.From = Who{Prefix: p}
		b.filter.Rules = append(b.filter.Rules, r)
	}
}

// resolveSource makes the source of a rule match the right addresses, and reports whether the source has any.
// A source that includes this site matches every address, except those of the members that the source does not include.
func (b *besideMeshBuilder) resolveSource(r *Rule) bool {
	t := b.self.HostTunnels
	byName := t.hasRouter && r.From.Named() && !r.From.Prefix.IsValid()
	r.From.allowing = byName && r.Allow
	w := r.From
	if _, done := b.filter.Groups[w]; done {
		return len(b.filter.Groups[w]) > 0
	}
	includes := func(m Member) bool { return m.is(w) && m.holds(w.Holder) }
	if !includes(b.self) {
		b.filter.Groups[w] = addressesOf(w, t.others)
		deniesNetwork := byName && !r.Allow && slices.ContainsFunc(t.others, includes) // a laptop is behind no router
		if deniesNetwork {
			b.filter.Groups[w] = cidr.Normalize(slices.Concat(b.filter.Groups[w], t.unattributed))
		}
		return len(b.filter.Groups[w]) > 0
	}
	if t.allowsOnlyOwn(*r) {
		b.filter.Groups[w] = cidr.Normalize(slices.Concat(t.own, addressesOf(w, t.others)))
		return len(b.filter.Groups[w]) > 0
	}
	notIncluded := slices.DeleteFunc(slices.Clone(t.others), includes)
	excluded := addressesOf(Who{Prefix: w.Prefix}, notIncluded)
	if w.allowing { // the default verdict allows this organisation, and must not cut off the routers that are outside the mesh
		excluded = append(excluded, farEndsOf(notIncluded)...)
	}
	if len(excluded) == 0 {
		return true
	}
	candidates := everywhere
	if w.Prefix.IsValid() {
		candidates = []netip.Prefix{w.Prefix}
	}
	b.filter.Groups[w] = cidr.Difference(candidates, excluded)
	return len(b.filter.Groups[w]) > 0
}

var everywhere = []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}

// SitesBesideMesh returns the addresses of the other sites for which BesideMesh has the rules.
func (f Filter) SitesBesideMesh() []netip.Prefix {
	if f.BesideMesh == nil {
		return nil
	}
	return f.BesideMesh.Targets[otherSites]
}

// SitesBehind yields the parts of the other sites' grants to which a host tunnel has a route, each with the name of its site.
func (t HostTunnels) SitesBehind() iter.Seq2[string, netip.Prefix] {
	return func(yield func(string, netip.Prefix) bool) {
		routed := slices.Clone(t.known)
		for _, r := range t.routers {
			routed = append(routed, r.Networks...)
		}
		for _, m := range t.others {
			for _, grant := range m.Prefixes {
				overlapping := slices.DeleteFunc(slices.Clone(routed), func(p netip.Prefix) bool { return !p.Overlaps(grant) })
				for _, p := range cidr.Intersect([]netip.Prefix{grant}, overlapping) {
					if !yield(m.Site, p) {
						return
					}
				}
			}
		}
	}
}
