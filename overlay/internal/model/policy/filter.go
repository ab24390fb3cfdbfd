package policy

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// Member is a gateway, laptop or program, as the rules see it.
type Member struct {
	Organisation, Site string
	Prefixes           []netip.Prefix // the sources that its packets may have, with its overlay address
	Overlay            netip.Addr
	Granted            []netip.Prefix
	Attached           []netip.Prefix  // of its OpenVPN routers and WireGuard peers
	Clients            []record.Client // of the OpenVPN servers at its site
	Standalone         bool            // site.Placement.Standalone
	NotInternet        []netip.Prefix  // of an exit: the destinations that may be at its site; nil for other members
	Internet           []netip.Prefix  // of a peer: the destinations for which it is the exit
	Key                string          // site.Member.PoolKey
	HasDocument        bool            // the rules are those of a document; see MatchQuery
	HasLocalAllow      bool            // for ClientsAt: a local rule of the member may allow what the signed rules deny
	Gateway            string          // for Check and Diff, as the next fields: its name; empty for a pool without members
	Announced          []netip.Prefix
	Domains            []string
	Default            []Rule // the rules that the member applies after those of the file
}

// is reports whether a name stands for the member.
func (m Member) is(w Who) bool {
	return (w.Organisation == "" || w.Organisation == m.Organisation) && (w.Site == "" || w.Site == m.Site)
}

// names returns all names that stand for the member.
func (m Member) names() [3]Who {
	return [...]Who{{Organisation: m.Organisation}, {Site: m.Site}, {Organisation: m.Organisation, Site: m.Site}}
}

// hasOnlyAddresses reports whether the member is granted single addresses only. A rule for one of these addresses then
// also covers its overlay address, which connections by name use.
func (m Member) hasOnlyAddresses() bool {
	return m.Overlay.IsValid() && !slices.ContainsFunc(m.Granted, func(p netip.Prefix) bool { return !p.IsSingleIP() })
}

func (m Member) overlayPrefix() netip.Prefix { return netip.PrefixFrom(m.Overlay, m.Overlay.BitLen()) }

// Observer is told what a Filter decides about packets. Its methods must not block.
type Observer interface {
	// Hit counts packets that a rule has decided.
	Hit(r Rule, packets uint64)
	// Denied reports a denied packet. The caller may leave out some.
	Denied(Flow, Rule)
}

// Filter is a policy as it stands at one member. The zero value lets everything in.
type Filter struct {
	Rules    []Rule                 // of To only the prefix counts, unless To is in Targets
	Groups   map[Who][]netip.Prefix // the sources of each From that differs from its prefix
	Targets  map[Who][]netip.Prefix // the same for the destinations of each To
	Within   []Rule                 // see Inside
	Observer Observer               // may be nil
	Unsynced bool                   // another gateway of the site has not handed over all conntrack entries: it has failed, or runs 0.3.0 or older
	// Public is a second filter for the connections to the public addresses of an exit. It does not apply to the ports
	// that the host forwards for the whole internet. It may be nil.
	Public *Filter
	// OutboundRules and OutboundTargets make up Outbound. They are empty unless one of these rules denies.
	OutboundRules   []Rule
	OutboundTargets map[Who][]netip.Prefix
	// FromClients is a second filter for the connections from OpenVPN clients to other sites, which learn late which
	// certificate has an address. It may be nil. See ClientsAt.
	FromClients *Filter
}

// At makes the filter of a member.
func At(self Member, rules []Rule, senders []Member) Filter {
	rules = resolveCertificates(rules, self, senders)
	all := make(map[Who][]netip.Prefix)
	var single []Member
	for _, s := range senders {
		for _, w := range s.names() {
			all[w] = append(all[w], s.Prefixes...)
		}
		if s.hasOnlyAddresses() {
			single = append(single, s)
		}
	}
	f := Filter{Groups: make(map[Who][]netip.Prefix)}
	if outbound := outboundAt(self, rules, senders); outbound.Denies() {
		f.OutboundRules = outbound.Rules
		f.OutboundTargets = outbound.Targets
	}
	for _, r := range self.rulesOf(rules) {
		if r.To.Internet && f.Targets == nil {
			f.Targets = map[Who][]netip.Prefix{r.To: cidr.Difference(site.Internet, self.NotInternet)}
		}
		f.Rules = append(f.Rules, r)
		if self.Standalone && self.hasOnlyAddresses() && slices.ContainsFunc(self.Granted, r.To.Prefix.Overlaps) {
			alias := r
			alias.To.Prefix = self.overlayPrefix()
			f.Rules = append(f.Rules, alias)
		}
		if _, done := f.Groups[r.From]; !done {
			f.addGroup(r.From, all[r.From], single, senders)
		}
		if self.is(r.From) && self.holds(r.From.Holder) {
			r.From = Who{Prefix: r.From.Prefix}
			f.Within = append(f.Within, r)
		}
	}
	return f
}

// rulesOf returns the rules whose destination may be behind the member. A rule that allows connections to the site of an
// exit does not allow them to the internet, and a rule that denies them denies both.
func (m Member) rulesOf(all []Rule) (out []Rule) {
	for _, r := range all {
		switch {
		case !r.Inbound(), r.To.Internet && m.NotInternet == nil:
		case r.To.Site != "" && r.To.Site != m.Site:
		case r.To.Site != "" && (r.Allow || r.siteOnly) && m.NotInternet != nil:
			for _, r.To.Prefix = range m.NotInternet {
				out = append(out, r)
			}
		default:
			out = append(out, r)
		}
	}
	return out
}

func (f Filter) addGroup(w Who, named []netip.Prefix, single, senders []Member) {
	sources := slices.Clone(named)
	var taken []netip.Prefix
	if w.Holder != "" {
		for _, s := range senders {
			taken = append(taken, s.takenFrom(w)...)
		}
	}
	if !w.Named() {
		sources = cidr.Subtract(w.Prefix, taken)
		for _, s := range single {
			if slices.ContainsFunc(s.Granted, w.Prefix.Overlaps) && s.holds(w.Holder) {
				sources = append(sources, s.overlayPrefix())
			}
		}
	}
	if w.Named() || len(sources) > 1 || taken != nil {
		slices.SortFunc(sources, netip.Prefix.Compare)
		f.Groups[w] = slices.Compact(sources)
	}
}

// Inside returns the filter for connections from and to attached peers that do not leave the site. The names of the
// site and of its organisation stand for all their sources.
func (f Filter) Inside() Filter {
	inside := Filter{Rules: f.Within, Targets: f.Targets, Observer: f.Observer}
	if f.Public != nil {
		inside.Public = new(f.Public.Inside())
	}
	return inside
}

// PublicAddresses returns the destinations that Public closes.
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
	hasDenyingPart := f.Public != nil || f.FromClients != nil || len(f.OutboundRules) > 0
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
	return equalParts(f.Public, g.Public) && equalParts(f.FromClients, g.FromClients)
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

// Match returns the first rule that fits; if none does, one without a text, which allows.
func (f Filter) Match(c Flow) Rule { return f.match(c, false) }

// MatchEstablished is Match for a connection that is established, to which a rule with NewOnly does not apply.
func (f Filter) MatchEstablished(c Flow) Rule { return f.match(c, true) }

func (f Filter) match(c Flow, established bool) Rule {
	if c.Protocol == ICMPv6 {
		c.Protocol = ICMP
	}
	for i := range f.Rules {
		switch r := &f.Rules[i]; {
		case r.NewOnly && established:
		case r.Protocol != 0 && r.Protocol != c.Protocol:
		case r.Low != 0 && (c.Port < r.Low || c.Port > r.High):
		case contains(f.Targets, r.To, c.To) && contains(f.Groups, r.From, c.From):
			return *r
		}
	}
	return Rule{Allow: true}
}

// AllowsAll reports whether every connection from one address to another is allowed, whatever its protocol and port. In
// doubt the answer is false.
func (f Filter) AllowsAll(from, to netip.Addr) bool {
	for i := range f.Rules {
		switch r := &f.Rules[i]; {
		case !contains(f.Targets, r.To, to) || !contains(f.Groups, r.From, from):
		case !r.Allow:
			return false
		case r.Protocol == 0 && r.Low == 0:
			return true
		}
	}
	return true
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
		if f.Observer.Hit(r, 1); !r.Allow {
			f.Observer.Denied(c, r)
		}
	}
}

// Stops reports whether the filter stops an established connection, and tells the Observer if that is new. stopped is
// the answer of the previous filter.
func (f Filter) Stops(c Flow, stopped bool) bool {
	r := f.Match(c)
	stops := !r.Allow && (!r.NewOnly || stopped)
	if stops && !stopped {
		f.Report(c, r)
	}
	return stops
}
