package policy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Warnings names the rules that lack some or all of their effect in the mesh as it is now, by the index of each in rules.
func (m Mesh) Warnings(rules []Rule) map[int]string {
	l := newLinter(m)
	sameFamily := make(map[string]bool) // a line with groups may have pairs of both kinds
	for _, r := range rules {
		if from, to := r.From.Prefix, r.To.Prefix; !from.IsValid() || !to.IsValid() || from.Addr().Is4() == to.Addr().Is4() {
			sameFamily[r.Text] = true
		}
	}
	warnings := make(map[int]string)
	for i, r := range rules {
		switch warning := cmp.Or(l.checkCertificate(r.From), l.checkCertificate(r.To), l.checkRemote(*r.remote()), l.checkInbound(r), l.checkOutbound(r), l.checkHidden(r, rules[:i])); {
		case warning != "":
			warnings[i] = warning
		case !sameFamily[r.Text]:
			warnings[i] = "the source and the destination are of different address families"
		case l.missesOutbound(r, rules):
			warnings[i] = fmt.Sprintf("the rule does not stop connections to other organisations; decide them with: outbound allow|deny from %s to any", r.From.plain())
		}
	}
	return warnings
}

// LocalWarnings is Warnings for the local rules of a gateway, which filter only the packets that pass that gateway.
// sharing has that gateway first, and then the other gateways of its LAN.
func (m Mesh) LocalWarnings(rules []Rule, sharing []Member) map[int]string {
	warnings := m.Warnings(rules)
	if len(sharing) == 0 {
		return warnings
	}
	self := sharing[0]
	hasAttached := slices.ContainsFunc(sharing, func(s Member) bool { return len(s.Attached) > 0 })
	isOwnLAN := func(w Who) bool { return w.Prefix.IsValid() && cidr.CoveredBy(w.Prefix, self.Granted) }
	isOwnSite := func(w Who) bool { return w.Site != "" && self.is(w) && len(sharing) == m.countMembersOf(self) }
	for i, r := range rules {
		switch {
		case warnings[i] != "" || r.To.DNS || r.namesCertificate():
		case r.Outbound && (!self.is(r.From) || r.From.Prefix.IsValid() && !slices.ContainsFunc(self.Prefixes, r.From.Prefix.Overlaps)):
			warnings[i] = fmt.Sprintf("no connection from %s leaves through this gateway; put the rule into the signed policy", r.From.plain())
		case r.Outbound:
		case self.NotInternet == nil && !self.isDestination(r.To):
			warnings[i] = fmt.Sprintf("a local rule filters only the connections to this site, and %s is elsewhere; put the rule into the signed policy", r.To.plain())
		case (isOwnLAN(r.From) || isOwnSite(r.From)) && !hasAttached && !m.hasStandaloneMember(self):
			warnings[i] = fmt.Sprintf("%s is at this site, so its connections do not arrive from the mesh; "+
				"use an outbound rule for other organisations, or the signed policy for your own sites", r.From.plain())
		}
	}
	return warnings
}

// countMembersOf returns the number of members of the site of self.
func (m Mesh) countMembersOf(self Member) (n int) {
	for _, s := range m.Members {
		if s.Organisation == self.Organisation && s.Site == self.Site {
			n++
		}
	}
	return n
}

// hasStandaloneMember reports whether a member of the site of self reaches that site through the mesh.
func (m Mesh) hasStandaloneMember(self Member) bool {
	return slices.ContainsFunc(m.Members, func(s Member) bool { return s.Standalone && s.Organisation == self.Organisation && s.Site == self.Site })
}

// linter has the facts about a mesh that the warnings need. Its check methods return a warning, or "".
type linter struct {
	Mesh
	addresses            map[Who][]netip.Prefix // of each name
	own, foreign         []netip.Prefix
	ownExit, foreignExit bool
}

func newLinter(m Mesh) *linter {
	l := &linter{Mesh: m, addresses: make(map[Who][]netip.Prefix)}
	for _, s := range m.Members {
		for _, w := range s.names() {
			l.addresses[w] = append(l.addresses[w], s.Prefixes...)
		}
		if s.Organisation == m.Organisation {
			l.own = append(l.own, s.Prefixes...)
			l.ownExit = l.ownExit || s.NotInternet != nil
		} else {
			l.foreign = append(l.foreign, s.Prefixes...)
			l.foreignExit = l.foreignExit || s.NotInternet != nil
		}
	}
	return l
}

func (l *linter) checkRemote(w Who) string {
	if w.Named() && w.Certificate == "" && l.addresses[w] == nil {
		if owner := l.Owner(w.Site); w.Site != "" && owner != "" {
			return fmt.Sprintf("the rule is bound to organisation %s, and site %s belongs to %s; to admit that site, write site:%s/%s",
				w.Organisation, w.Site, owner, owner, w.Site)
		}
		return fmt.Sprintf("the mesh has no site or organisation %s now", w.name())
	}
	for _, s := range l.Members {
		if w.Holder != "" && s.takenFrom(w) != nil {
			return fmt.Sprintf("the rule is bound to %s, an earlier holder of %v; to admit the present holder at site %s, add the line: bind %[2]v to %[4]s",
				w.Holder, w.Prefix, s.Site, cmp.Or(l.HolderOf(w.Prefix), anyHolder))
		}
	}
	return ""
}

func (l *linter) checkInbound(r Rule) string {
	switch to := r.To; {
	case r.Outbound:
	case to.Named() && !l.isOwn(to):
		return fmt.Sprintf("this organisation has no site %s now", to.Site)
	case to.Internet && !l.ownExit:
		return `this organisation has no exit now; for the exit of another organisation, write "outbound" before the rule`
	case to.Prefix.IsValid() && (!l.ownExit || to.Prefix.Addr().IsPrivate()) && !l.isOwn(to):
		return fmt.Sprintf("this organisation is granted no address in %v now, and only outbound rules filter connections to other organisations", to.Prefix)
	}
	return ""
}

func (l *linter) checkOutbound(r Rule) string {
	switch to := r.To; {
	case !r.Outbound:
	case r.From != Who{} && !l.isOwn(r.From):
		return fmt.Sprintf("the source of an outbound rule must be of this organisation, and %s is not", r.From.plain())
	case to.Internet && !l.foreignExit,
		to.Named() && cmp.Or(to.Organisation, l.Owner(to.Site)) == l.Organisation,
		to.Prefix.IsValid() && (!l.foreignExit || to.Prefix.Addr().IsPrivate()) && !slices.ContainsFunc(l.foreign, to.Prefix.Overlaps),
		l.foreign == nil:
		return fmt.Sprintf("an outbound rule filters only connections to other organisations, and no connection to %s leads there now", to.plain())
	}
	return ""
}

func (l *linter) checkHidden(r Rule, earlier []Rule) string {
	i := slices.IndexFunc(earlier, func(e Rule) bool {
		return e.Outbound == r.Outbound && e.To.DNS == r.To.DNS && (e.Protocol == 0 || e.Protocol == r.Protocol) &&
			(e.Low == 0 || e.Low <= r.Low && r.High <= e.High) && l.covers(e.To, r.To) && l.covers(e.From, r.From)
	})
	if i < 0 || earlier[i].Place() == r.Place() {
		return ""
	}
	return fmt.Sprintf("%s comes first and decides all connections from %s to %s that this rule matches", earlier[i].Place(), r.From.plain(), r.To.plain())
}

// missesOutbound reports whether a rule or test denies a source of this organisation the destination any, although no
// outbound line of the list is about that source.
func (l *linter) missesOutbound(r Rule, list []Rule) bool {
	if r.Allow || r.Outbound || r.To != (Who{}) || l.foreign == nil || !l.isOwn(r.From) {
		return false
	}
	return !slices.ContainsFunc(list, func(o Rule) bool { return o.Outbound && o.To == Who{} && l.covers(o.From, r.From) })
}

// isOwn reports whether a name or a prefix has addresses of this organisation.
func (l *linter) isOwn(w Who) bool {
	if w.Named() {
		return cmp.Or(w.Organisation, l.Organisation) == l.Organisation && l.addresses[Who{Organisation: l.Organisation, Site: w.Site}] != nil
	}
	return slices.ContainsFunc(l.own, w.Prefix.Overlaps)
}

func (l *linter) covers(outer, inner Who) bool {
	switch {
	case outer == Who{} || outer == Who{DNS: true} || outer == inner:
		return true
	case outer.Prefix.IsValid():
		return inner.Prefix.IsValid() && cidr.Covers(outer.Prefix, inner.Prefix)
	case inner.Site != "":
		return l.addresses[inner] != nil && cidr.CoveredBy(l.addresses[inner][0], l.addresses[outer])
	}
	return inner.Prefix.IsValid() && cidr.CoveredBy(inner.Prefix, l.addresses[outer])
}

// UnknownNames returns the sites and organisations in some rules that the mesh does not have, as the rules write them.
func (m Mesh) UnknownNames(rules []Rule) (names []string) {
	l := newLinter(m)
	for _, r := range rules {
		for _, w := range []Who{r.From, r.To} {
			name := Who{Site: w.Site}
			if w.Site == "" {
				name.Organisation = w.Organisation
			}
			if name.Named() && l.addresses[name] == nil && !slices.Contains(names, name.plain()) {
				names = append(names, name.plain())
			}
		}
	}
	return names
}
