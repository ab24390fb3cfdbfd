package policy

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// Observer is told what a Filter decides about packets. Its methods must not block.
type Observer interface {
	// Hit counts packets that a rule has decided.
	Hit(r Rule, packets uint64)
	// Denied reports a denied packet. The caller need not report every denied packet.
	Denied(Flow, Rule)
}

// Filter is a policy as one member applies it, with the names resolved to addresses. The first matching rule decides,
// and a flow that matches no rule is allowed. The zero value therefore allows everything.
//
// An end of a rule that is a key of Groups or Targets stands for the prefixes in that entry.
// Of any other end only the Prefix counts, and an end without a Prefix matches every address.
type Filter struct {
	Rules    []Rule                 // the rules for connections from the mesh
	Groups   map[Who][]netip.Prefix // the source addresses, by Rule.From
	Targets  map[Who][]netip.Prefix // the destination addresses, by Rule.To
	Within   []Rule                 // the rules for connections within the site; see Inside
	Observer Observer               // may be nil
	// Unsynced says that another gateway of the site has not handed over all its conntrack entries, because that gateway
	// has failed. The firewall then picks up established connections that it has no entry for.
	Unsynced bool
	// Public is a second filter for the connections to the public addresses of an exit. It does not apply to the ports
	// that the host forwards for the whole internet. It may be nil.
	Public *Filter
	// OutboundRules and OutboundTargets make up Outbound. They are empty unless one of these rules denies.
	OutboundRules   []Rule
	OutboundTargets map[Who][]netip.Prefix
	// FromClients is a second filter for the connections from OpenVPN clients to other sites, which learn late which
	// certificate has an address. It may be nil. See ClientsAt.
	FromClients *Filter
	// BesideMesh replaces Within at a gateway whose host tunnels may lead to other sites. It may be nil. See BesideMeshAt.
	BesideMesh *Filter
}

// At makes the filter that the member self applies. It keeps the rules whose destination may be behind self, and
// resolves each source such as site:zurich to the addresses of the senders, which are the other members.
func At(self Member, rules []Rule, senders []Member) Filter {
	rules = resolveCertificates(rules, self, senders)
	prefixesByName := make(map[Who][]netip.Prefix)
	var singleHosts []Member // the senders that are granted single addresses only, such as laptops
	for _, s := range senders {
		for _, w := range s.names() {
			prefixesByName[w] = append(prefixesByName[w], s.Prefixes...)
		}
		if s.hasOnlyAddresses() {
			singleHosts = append(singleHosts, s)
		}
	}
	f := Filter{Groups: make(map[Who][]netip.Prefix)}
	if outbound := outboundAt(self, rules, senders); outbound.Denies() {
		f.OutboundRules = outbound.Rules
		f.OutboundTargets = outbound.Targets
	}
	rules = self.rulesOf(rules)
	deniedFrom, deniedTo := deniedPrefixes(rules)
	for _, r := range rules {
		if r.To.Internet && f.Targets == nil {
			// The destination internet stands for all public addresses, except those that may be at this site.
			f.Targets = map[Who][]netip.Prefix{r.To: cidr.Difference(site.Internet, self.NotInternet)}
		}
		if _, done := f.Groups[r.From]; !done {
			f.addGroup(r.From, prefixesByName[r.From], singleHosts, senders)
		}
		resolved := r
		if !r.Allow && r.From.Prefix.IsValid() {
			resolved.From = withOverlays(f.Groups, r.From, overlaysWithin(r.From.Prefix, deniedFrom, senders...))
		}
		f.Rules = append(f.Rules, resolved)
		deniesAllGrants := !r.Allow && overlaysWithin(r.To.Prefix, deniedTo, self) != nil
		if deniesAllGrants || (self.Standalone && self.impliesOverlay(r.To.Prefix)) {
			// Connections by name go to the overlay address, so a copy of the rule covers that address.
			resolved.To.Prefix = self.overlayPrefix()
			f.Rules = append(f.Rules, resolved)
		}
		if self.is(r.From) && self.holds(r.From.Holder) {
			// The source may be at this site, so the rule also applies within the site.
			f.Within = self.HostTunnels.appendFromSite(f.Within, r)
		}
	}
	return f
}

// rulesOf returns the inbound rules whose destination may be behind the member.
//
// At an exit, a rule for the site needs care, because the internet is behind the exit too. An allow rule for the site
// must not open the internet, so rulesOf limits that rule to the prefixes in NotInternet. A deny rule for the site
// denies both the site and the internet, unless the rule has siteOnly.
func (m Member) rulesOf(all []Rule) (out []Rule) {
	for _, r := range all {
		switch {
		case !r.Inbound(), r.To.Internet && !m.isExit(): // the rule is not for packets to this member
		case r.To.Site != "" && r.To.Site != m.Site: // the rule is for another site
		case r.To.Site != "" && m.isExit() && (r.Allow || r.siteOnly):
			for _, r.To.Prefix = range m.NotInternet {
				out = append(out, r)
			}
		default:
			out = append(out, r)
		}
	}
	return out
}

// addGroup resolves the source w of a rule, and stores its addresses in f.Groups:
//   - The name of a site or an organisation stands for the addresses in named.
//   - A prefix stands for itself, with two corrections. If the rule is bound to a Holder, the addresses of other owners
//     are removed. If one of the singleHosts has an address in the prefix, the overlay address of that host is added.
//
// A prefix without corrections needs no entry.
func (f Filter) addGroup(w Who, named []netip.Prefix, singleHosts, senders []Member) {
	sources := slices.Clone(named)
	var taken []netip.Prefix // the addresses of other holders
	if w.Holder != "" {
		for _, s := range senders {
			taken = append(taken, s.takenFrom(w)...)
		}
	}
	if !w.Named() {
		sources = cidr.Subtract(w.Prefix, taken)
		for _, s := range singleHosts {
			if slices.ContainsFunc(s.Granted, w.Prefix.Overlaps) && s.holds(w.Holder) {
				sources = append(sources, s.overlayPrefix())
			}
		}
	}
	differsFromPrefix := len(sources) > 1 || taken != nil
	if w.Named() || differsFromPrefix {
		slices.SortFunc(sources, netip.Prefix.Compare)
		f.Groups[w] = slices.Compact(sources)
	}
}

// Inside returns the filter for the connections from and to attached peers that stay within the site. Every source is local
// there, so a rule from this site or its organisation matches any address. With BesideMesh, the result also decides the
// connections between attached interfaces and the addresses of SitesBesideMesh.
func (f Filter) Inside() Filter {
	inside := f.insideWithoutPublic()
	if f.Public != nil {
		inside.Public = new(f.Public.Inside())
	}
	return inside
}

func (f Filter) insideWithoutPublic() Filter {
	if b := f.BesideMesh; b != nil {
		return Filter{Rules: b.Rules, Groups: b.Groups, Targets: b.Targets, Observer: f.Observer}
	}
	return Filter{Rules: f.Within, Targets: f.Targets, Observer: f.Observer}
}

// PublicAddresses returns the public addresses of an exit that Public protects, which are the destinations of its deny rules.
func (f Filter) PublicAddresses() (closed []netip.Prefix) {
	for _, r := range f.PublicRules() {
		if !r.Allow {
			closed = append(closed, r.To.Prefix)
		}
	}
	return closed
}

// PublicRules returns the rules of Public, if there is such a filter.
func (f Filter) PublicRules() []Rule {
	if f.Public == nil {
		return nil
	}
	return f.Public.Rules
}

// Denies reports whether anything may be denied.
func (f Filter) Denies() bool {
	hasDenyingPart := f.Public != nil || f.FromClients != nil || f.BesideMesh != nil || len(f.OutboundRules) > 0
	return hasDenyingPart || slices.ContainsFunc(f.Rules, func(r Rule) bool { return !r.Allow })
}

// Equal reports whether two filters have the same rules for the same addresses.
func (f Filter) Equal(g Filter) bool {
	same := func(a, b map[Who][]netip.Prefix) bool { return maps.EqualFunc(a, b, slices.Equal) }
	switch {
	case !slices.Equal(f.Rules, g.Rules), !slices.Equal(f.Within, g.Within), !slices.Equal(f.OutboundRules, g.OutboundRules):
		return false
	case !same(f.Groups, g.Groups), !same(f.Targets, g.Targets), !same(f.OutboundTargets, g.OutboundTargets):
		return false
	}
	return equalParts(f.Public, g.Public) && equalParts(f.FromClients, g.FromClients) && equalParts(f.BesideMesh, g.BesideMesh)
}

func equalParts(f, g *Filter) bool {
	if f == nil || g == nil {
		return f == g
	}
	return f.Equal(*g)
}

// Flow is the first packet of a connection.
type Flow struct {
	From, To netip.Addr
	Protocol Protocol
	Port     uint16
}

// Match returns the first rule that matches a flow. If no rule matches, it returns an allow rule without a text.
func (f Filter) Match(c Flow) Rule { return f.match(c, false) }

// MatchEstablished is Match for a connection that is established, to which a rule with NewOnly does not apply.
func (f Filter) MatchEstablished(c Flow) Rule { return f.match(c, true) }

func (f Filter) match(c Flow, established bool) Rule {
	if c.Protocol == ICMPv6 {
		c.Protocol = ICMP
	}
	for i := range f.Rules {
		switch r := &f.Rules[i]; {
		case r.NewOnly && established: // the rule is for new connections
		case r.Protocol != 0 && r.Protocol != c.Protocol: // the rule is for another protocol
		case r.Low != 0 && (c.Port < r.Low || c.Port > r.High): // the rule is for other ports
		case contains(f.Targets, r.To, c.To) && contains(f.Groups, r.From, c.From):
			return *r
		}
	}
	return Rule{Allow: true}
}

// AllowsAll reports whether every connection from one address to another is allowed, whatever its protocol and port.
// It may err towards false: any deny rule for the addresses counts, unless an earlier rule allows all protocols.
func (f Filter) AllowsAll(from, to netip.Addr) bool {
	for i := range f.Rules {
		switch r := &f.Rules[i]; {
		case !contains(f.Targets, r.To, to) || !contains(f.Groups, r.From, from): // the rule is for other addresses
		case !r.Allow:
			return false
		case r.Protocol == 0 && r.Low == 0:
			return true
		}
	}
	return true
}

// AllowsAllWithin reports whether the rules of Inside allow every connection between two addresses, in both directions.
func (f Filter) AllowsAllWithin(a, b netip.Addr) bool {
	inside := f.insideWithoutPublic()
	return inside.AllowsAll(a, b) && inside.AllowsAll(b, a)
}

// contains reports whether one end of a rule has an address. groups are Filter.Groups or Filter.Targets.
func contains(groups map[Who][]netip.Prefix, w Who, addr netip.Addr) bool {
	if group, ok := groups[w]; ok {
		return slices.ContainsFunc(group, func(p netip.Prefix) bool { return p.Contains(addr) })
	}
	return !w.Prefix.IsValid() || w.Prefix.Contains(addr)
}

// Admits reports whether the first packet of a connection may pass, and tells the Observer.
func (f Filter) Admits(c Flow) bool {
	r := f.Match(c)
	f.Report(c, r)
	return r.Allow
}

// Report tells the Observer that a rule has decided about a packet, or has stopped an established connection.
func (f Filter) Report(c Flow, r Rule) {
	if f.Observer != nil {
		f.Observer.Hit(r, 1)
		if !r.Allow {
			f.Observer.Denied(c, r)
		}
	}
}

// Stops reports whether the filter stops an established connection after the policy has changed. A deny rule stops the
// connection, except that a rule with NewOnly only keeps a stopped connection stopped. stopped says that the previous
// filter has already stopped the connection. Stops tells the Observer only of a connection that was not stopped yet.
func (f Filter) Stops(c Flow, stopped bool) bool {
	r := f.Match(c)
	stops := !r.Allow && (!r.NewOnly || stopped)
	if stops && !stopped {
		f.Report(c, r)
	}
	return stops
}
