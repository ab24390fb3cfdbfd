package policy

import (
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// CheckAllowRules returns an error for the first line with an allow rule that changes nothing, because the default already
// allows that traffic and no later rule denies any of it. The author of such a line expects that the rest is denied.
func (f *File) CheckAllowRules(m Mesh) error {
	l := newLinter(m)
	hasEffect := make(map[int]bool) // by line, because a line with groups yields several rules
	for i, r := range f.Rules {
		hasEffect[r.Line] = hasEffect[r.Line] || !r.Allow || l.overridesDefault(r) || l.isDecidedAfter(r, f.Rules[i:])
	}
	for i, r := range f.Rules {
		if hasEffect[r.Line] {
			continue
		}
		denials := slices.DeleteFunc(slices.Clone(f.Rules[:i]), func(earlier Rule) bool { return earlier.Allow })
		if shadow := l.checkShadowed(r, denials); shadow != "" {
			return fmt.Errorf("%s:%d: the rule changes nothing, because %s; move the rule before that line", f.Name, r.Line, shadow)
		}
		deny, allow := "deny from any to any", "allow from org:"+m.Organisation+" to any"
		if r.Outbound {
			deny, allow = "outbound deny from any to any", "outbound allow from any to any"
		} else if r.To.DNS {
			deny, allow = "deny from any to dns", "allow from org:"+m.Organisation+" to dns"
		}
		return fmt.Errorf("%s:%d: the rule changes nothing, because the default already allows that traffic; "+
			"to deny the rest, end with the line %q, or to keep it open, with %q", f.Name, r.Line, deny, allow)
	}
	return nil
}

// overridesDefault reports whether an allow rule may admit what no rule of the file has to deny: another organisation
// that the default denies, or the public address of an exit.
func (l *linter) overridesDefault(r Rule) bool {
	if r.Outbound {
		return false
	}
	if to := r.To.Prefix; l.ownExit && to.IsSingleIP() && !l.isOwn(r.To) && !to.Addr().IsPrivate() {
		return true
	}
	deniesOthers := slices.ContainsFunc(l.Members, func(m Member) bool { return len(m.Default) > 0 })
	switch from := r.From; {
	case r.To.DNS && from != Who{} && !l.isOwn(from): // the other rules may refuse the queries of another organisation
		return true
	case !deniesOthers:
		return false
	case from == Who{}:
		return l.foreign != nil
	case from.Prefix.IsValid() && slices.ContainsFunc(l.foreign, from.Prefix.Overlaps):
		return true
	}
	return !l.isOwn(r.From) // a source that does not exist yet may be of another organisation
}

// isDecidedAfter reports whether one of the rules may deny traffic that r allows, or says explicitly that the rest is allowed.
func (l *linter) isDecidedAfter(r Rule, rules []Rule) bool {
	return slices.ContainsFunc(rules, func(later Rule) bool {
		if later.Outbound != r.Outbound || later.To.DNS != r.To.DNS {
			return false
		}
		if later.Allow {
			fromAll := later.From == Who{} || later.From == Who{Organisation: l.Organisation}
			return fromAll && later.Protocol == 0 && (later.To == Who{} || later.To == Who{DNS: true})
		}
		return later.limitService(r) && l.mayOverlap(r.From, later.From) && l.mayOverlap(r.To, later.To)
	})
}

// mayOverlap reports whether two ends can match the same address. It may err towards true.
func (l *linter) mayOverlap(a, b Who) bool {
	if a.Internet || b.Internet || a == (Who{}) || b == (Who{}) {
		return true
	}
	// At a gateway with a host tunnel, the name of a site also matches addresses without a grant.
	if a.Named() && l.mayBeBehindTunnel(b) || b.Named() && l.mayBeBehindTunnel(a) {
		return true
	}
	first, second := a.addresses(l.Members), b.addresses(l.Members)
	return len(first) == 0 || len(second) == 0 || len(cidr.Intersect(first, second)) > 0
}
