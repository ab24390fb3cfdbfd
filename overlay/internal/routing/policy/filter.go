package policy

import (
	"net/netip"
	"slices"
)

// Sender is a gateway, with the sources that its packets may have.
type Sender struct {
	Organisation, Site string
	Prefixes           []netip.Prefix
}

// Filter is a policy as it stands at one site. The zero value lets everything in.
type Filter struct {
	Rules  []Rule                 // of To only the prefix counts
	Groups map[Who][]netip.Prefix // of each From that is a name
}

// Named reports whether it is an organisation or a site.
func (w Who) Named() bool { return w.Organisation != "" || w.Site != "" }

// At makes the filter of a site.
func At(site string, rules []Rule, senders []Sender) Filter {
	all := make(map[Who][]netip.Prefix)
	for _, s := range senders {
		for _, w := range []Who{{Organisation: s.Organisation}, {Site: s.Site}} {
			all[w] = append(all[w], s.Prefixes...)
		}
	}
	f := Filter{Groups: make(map[Who][]netip.Prefix)}
	for _, r := range rules {
		if r.To.Site != "" && r.To.Site != site {
			continue
		}
		f.Rules = append(f.Rules, r)
		if _, done := f.Groups[r.From]; !done && r.From.Named() {
			f.Groups[r.From] = slices.Compact(slices.SortedFunc(slices.Values(all[r.From]), netip.Prefix.Compare))
		}
	}
	return f
}

// Denies reports whether anything may be kept out.
func (f Filter) Denies() bool {
	return slices.ContainsFunc(f.Rules, func(r Rule) bool { return !r.Allow })
}

// Flow is the first packet of a connection.
type Flow struct {
	From, To netip.Addr
	Protocol Protocol
	Port     uint16
}

// Match returns the first rule that fits; if none does, one without a line, which allows.
func (f Filter) Match(c Flow) Rule {
	if c.Protocol == ICMPv6 {
		c.Protocol = ICMP
	}
	for i := range f.Rules {
		switch r := &f.Rules[i]; {
		case r.Protocol != 0 && r.Protocol != c.Protocol:
		case r.Low != 0 && (c.Port < r.Low || c.Port > r.High):
		case r.To.Prefix.IsValid() && !r.To.Prefix.Contains(c.To):
		case r.From.Prefix.IsValid() && !r.From.Prefix.Contains(c.From):
		case r.From.Named() && !slices.ContainsFunc(f.Groups[r.From], func(p netip.Prefix) bool { return p.Contains(c.From) }):
		default:
			return *r
		}
	}
	return Rule{Allow: true}
}

// Stops reports whether the filter stops an established connection. stopped is the answer of the previous filter.
func (f Filter) Stops(c Flow, stopped bool) bool {
	r := f.Match(c)
	return !r.Allow && (!r.NewOnly || stopped)
}

// AllowsPing reports whether every address of from may send ICMP to an address. It errs towards false if several rules
// allow a part of from each.
func (f Filter) AllowsPing(from netip.Prefix, to netip.Addr) bool {
	covers := func(p netip.Prefix) bool { return p.Bits() <= from.Bits() && p.Contains(from.Addr()) }
	for _, r := range f.Rules {
		if r.Protocol != 0 && r.Protocol != ICMP || r.To.Prefix.IsValid() && !r.To.Prefix.Contains(to) {
			continue
		}
		sources := f.Groups[r.From]
		if r.From.Prefix.IsValid() {
			sources = []netip.Prefix{r.From.Prefix}
		}
		if r.From == (Who{}) || slices.ContainsFunc(sources, covers) {
			return r.Allow
		}
		if !r.Allow && slices.ContainsFunc(sources, from.Overlaps) {
			return false
		}
	}
	return true
}
