package policy

import (
	"net/netip"
	"slices"
)

// Member is a gateway, laptop or program, as the rules see it.
type Member struct {
	Organisation, Site string
	Prefixes           []netip.Prefix // the sources that its packets may have, with its overlay address
	Overlay            netip.Addr
	Granted            []netip.Prefix
	Attached           []netip.Prefix // of its OpenVPN routers and WireGuard peers
	Standalone         bool           // site.Placement.Standalone
	NotInternet        []netip.Prefix // of an exit: the destinations that may be at its site; nil for other members
}

// is reports whether a name stands for the member.
func (m Member) is(w Who) bool {
	return (w.Organisation == "" || w.Organisation == m.Organisation) && (w.Site == "" || w.Site == m.Site)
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
	Rules    []Rule                 // of To only the prefix counts
	Groups   map[Who][]netip.Prefix // the sources of each From that is more than its prefix
	Within   []Rule                 // see Inside
	Observer Observer               // may be nil
	Unsynced bool                   // another gateway of the site has not handed over all conntrack entries: it has failed, or runs 0.3.0 or older
	// Public is a second filter for the connections to the public addresses of an exit. It does not apply to the ports
	// that the host forwards for the whole internet. It may be nil.
	Public *Filter
}

// At makes the filter of a member.
func At(self Member, rules []Rule, senders []Member) Filter {
	all := make(map[Who][]netip.Prefix)
	var single []Member
	for _, s := range senders {
		for _, w := range []Who{{Organisation: s.Organisation}, {Site: s.Site}, {Organisation: s.Organisation, Site: s.Site}} {
			all[w] = append(all[w], s.Prefixes...)
		}
		if s.hasOnlyAddresses() {
			single = append(single, s)
		}
	}
	f := Filter{Groups: make(map[Who][]netip.Prefix)}
	for _, r := range self.rulesOf(rules) {
		f.Rules = append(f.Rules, r)
		if self.Standalone && self.hasOnlyAddresses() && slices.ContainsFunc(self.Granted, r.To.Prefix.Overlaps) {
			alias := r
			alias.To.Prefix = self.overlayPrefix()
			f.Rules = append(f.Rules, alias)
		}
		if _, done := f.Groups[r.From]; !done {
			f.addGroup(r.From, all[r.From], single)
		}
		if self.is(r.From) {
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
		case r.To.Site != "" && r.To.Site != m.Site:
		case r.To.Site != "" && r.Allow && m.NotInternet != nil:
			for _, r.To.Prefix = range m.NotInternet {
				out = append(out, r)
			}
		default:
			out = append(out, r)
		}
	}
	return out
}

func (f Filter) addGroup(w Who, named []netip.Prefix, single []Member) {
	sources := slices.Clone(named)
	if !w.Named() {
		sources = []netip.Prefix{w.Prefix}
		for _, s := range single {
			if slices.ContainsFunc(s.Granted, w.Prefix.Overlaps) {
				sources = append(sources, s.overlayPrefix())
			}
		}
	}
	if w.Named() || len(sources) > 1 {
		slices.SortFunc(sources, netip.Prefix.Compare)
		f.Groups[w] = slices.Compact(sources)
	}
}

// Inside returns the filter for connections from and to attached peers that do not leave the site. The names of the
// site and of its organisation stand for all their sources.
func (f Filter) Inside() Filter {
	inside := Filter{Rules: f.Within, Observer: f.Observer}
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

// Denies reports whether anything may be kept out.
func (f Filter) Denies() bool {
	return f.Public != nil || slices.ContainsFunc(f.Rules, func(r Rule) bool { return !r.Allow })
}

// Flow is the first packet of a connection.
type Flow struct {
	From, To netip.Addr
	Protocol Protocol
	Port     uint16
}

// Match returns the first rule that fits; if none does, one without a text, which allows.
func (f Filter) Match(c Flow) Rule {
	if c.Protocol == ICMPv6 {
		c.Protocol = ICMP
	}
	for i := range f.Rules {
		switch r := &f.Rules[i]; {
		case r.Protocol != 0 && r.Protocol != c.Protocol:
		case r.Low != 0 && (c.Port < r.Low || c.Port > r.High):
		case r.To.Prefix.IsValid() && !r.To.Prefix.Contains(c.To):
		case f.isFrom(r.From, c.From):
			return *r
		}
	}
	return Rule{Allow: true}
}

func (f Filter) isFrom(w Who, addr netip.Addr) bool {
	return w == Who{} || w.Prefix.Contains(addr) || slices.ContainsFunc(f.Groups[w], func(p netip.Prefix) bool { return p.Contains(addr) })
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
