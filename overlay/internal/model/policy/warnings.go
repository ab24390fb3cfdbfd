package policy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Warnings returns a warning for each rule that lacks some or all of its effect in the current mesh, for example because
// the rule names an unknown site, or an earlier rule shadows it. A rule gets only the first warning that applies.
// The keys are indexes of rules.
func (m Mesh) Warnings(rules []Rule) map[int]string {
	l := newLinter(m)
	// A line with groups yields several rules. It gets the warning about families only if all those rules mix families.
	sameFamily := make(map[string]bool) // by Rule.Text
	for _, r := range rules {
		from, to := r.From.Prefix, r.To.Prefix
		if !from.IsValid() || !to.IsValid() || from.Addr().Is4() == to.Addr().Is4() {
			sameFamily[r.Text] = true
		}
	}
	warnings := make(map[int]string)
	for i, r := range rules {
		warning := cmp.Or(
			l.checkCertificate(r.From),
			l.checkCertificate(r.To),
			l.checkRemote(*r.remote()),
			l.checkInbound(r),
			l.checkOutbound(r),
			l.checkShadowed(r, rules[:i]),
		)
		switch {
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
	// A site name counts only if every member of that site is on this LAN.
	isOwnSite := func(w Who) bool { return w.Site != "" && self.is(w) && len(sharing) == m.countMembersOf(self) }
	isBehindSelf := func(w Who) bool {
		return self.is(w) && (!w.Prefix.IsValid() || slices.ContainsFunc(self.Prefixes, w.Prefix.Overlaps))
	}
	for i, r := range rules {
		if warning := checkLocalSource(r, self); warning != "" {
			warnings[i] = warning
		}
		switch {
		case warnings[i] != "" || r.To.DNS || r.namesCertificate(): // the checks below do not apply
		case self.HostTunnels.exist: // the gateway also filters what its tunnels carry within the site and to other sites
		case r.Outbound && !isBehindSelf(r.From):
			warnings[i] = fmt.Sprintf("no connection from %s leaves through this gateway; put the rule into the signed policy", r.From.plain())
		case r.Outbound: // the remaining checks are for inbound rules
		case !self.isExit() && !self.isDestination(r.To):
			warnings[i] = fmt.Sprintf("a local rule filters only the connections to this site, and %s is elsewhere; put the rule into the signed policy", r.To.plain())
		case (isOwnLAN(r.From) || isOwnSite(r.From)) && !hasAttached && !m.hasStandaloneMember(self):
			// Without attached peers and standalone members, traffic within the site never passes the filter.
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
	addresses            map[Who][]netip.Prefix // the addresses of each organisation and site
	own, foreign         []netip.Prefix         // the addresses of this organisation, and those of all other organisations
	ownExit, foreignExit bool                   // whether this organisation has an exit, and whether any other organisation has
	ownTunnel            bool                   // a gateway of this organisation has a host tunnel
}

func newLinter(m Mesh) *linter {
	l := &linter{Mesh: m, addresses: make(map[Who][]netip.Prefix)}
	for _, s := range m.Members {
		for _, w := range s.names() {
			l.addresses[w] = append(l.addresses[w], s.Prefixes...)
		}
		if s.Organisation == m.Organisation {
			l.own = append(l.own, s.Prefixes...)
			l.ownExit = l.ownExit || s.isExit()
			l.ownTunnel = l.ownTunnel || s.HasHostTunnel
		} else {
			l.foreign = append(l.foreign, s.Prefixes...)
			l.foreignExit = l.foreignExit || s.isExit()
		}
	}
	return l
}

// checkRemote warns if the remote end of a rule has an unknown name, or is bound to an earlier owner of its site or prefix.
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

// checkInbound warns if the destination of an inbound rule is not in this organisation.
func (l *linter) checkInbound(r Rule) string {
	if r.Outbound {
		return ""
	}
	to := r.To
	mayUseExit := l.ownExit && !to.Prefix.Addr().IsPrivate() // a public prefix may be behind an exit, although it is not granted
	switch {
	case to.Named() && !l.isOwn(to):
		return fmt.Sprintf("this organisation has no site %s now", to.Site)
	case to.Internet && !l.ownExit:
		return `this organisation has no exit now; for the exit of another organisation, write "outbound" before the rule`
	case to.Prefix.IsValid() && !mayUseExit && !l.isOwn(to) && !l.mayBeBehindTunnel(to):
		return fmt.Sprintf("this organisation is granted no address in %v now, and only outbound rules filter connections to other organisations", to.Prefix)
	}
	return ""
}

// checkOutbound warns if an outbound rule matches no connection from this organisation to another organisation.
func (l *linter) checkOutbound(r Rule) string {
	if !r.Outbound {
		return ""
	}
	to := r.To
	mayUseExit := l.foreignExit && !to.Prefix.Addr().IsPrivate()
	switch {
	case r.From != Who{} && !l.isOwn(r.From) && !l.mayBeBehindTunnel(r.From):
		return fmt.Sprintf("the source of an outbound rule must be of this organisation, and %s is not", r.From.plain())
	case to.Internet && !l.foreignExit, // no other organisation has an exit
		to.Named() && cmp.Or(to.Organisation, l.Owner(to.Site)) == l.Organisation,                 // the name is of this organisation
		to.Prefix.IsValid() && !mayUseExit && !slices.ContainsFunc(l.foreign, to.Prefix.Overlaps), // no other one has the prefix
		l.foreign == nil: // the mesh has no other organisation
		return fmt.Sprintf("an outbound rule filters only connections to other organisations, and no connection to %s leads there now", to.plain())
	}
	return ""
}

// checkShadowed warns if a rule of an earlier line matches every connection that r matches.
func (l *linter) checkShadowed(r Rule, earlier []Rule) string {
	i := slices.IndexFunc(earlier, func(e Rule) bool {
		sameKind := e.Outbound == r.Outbound && e.To.DNS == r.To.DNS
		coversProtocol := e.Protocol == 0 || e.Protocol == r.Protocol
		coversPorts := e.Low == 0 || (e.Low <= r.Low && r.High <= e.High)
		return sameKind && coversProtocol && coversPorts && l.covers(e.To, r.To) && l.covers(e.From, r.From)
	})
	if i < 0 || earlier[i].Place() == r.Place() {
		return ""
	}
	return fmt.Sprintf("%s comes first and decides all connections from %s to %s that this rule matches", earlier[i].Place(), r.From.plain(), r.To.plain())
}

// missesOutbound reports whether r, a rule or a test, looks as if it cut off a source of this organisation, but does not.
// "deny from site:lab to any" is an inbound rule, so the lab can still connect to other organisations.
// The result is false if list has an outbound line that decides those connections.
func (l *linter) missesOutbound(r Rule, list []Rule) bool {
	deniesAnyInbound := !r.Allow && !r.Outbound && r.To == Who{}
	if !deniesAnyInbound || l.foreign == nil || !l.isOwn(r.From) {
		return false
	}
	decidesOutbound := func(o Rule) bool { return o.Outbound && o.To == Who{} && l.covers(o.From, r.From) }
	return !slices.ContainsFunc(list, decidesOutbound)
}

// isOwn reports whether a name or a prefix has addresses of this organisation.
func (l *linter) isOwn(w Who) bool {
	if w.Named() {
		return cmp.Or(w.Organisation, l.Organisation) == l.Organisation && l.addresses[Who{Organisation: l.Organisation, Site: w.Site}] != nil
	}
	return slices.ContainsFunc(l.own, w.Prefix.Overlaps)
}

// mayBeBehindTunnel reports whether a prefix may have addresses behind a host tunnel of this organisation, which need no grant.
func (l *linter) mayBeBehindTunnel(w Who) bool { return l.ownTunnel && l.lacksGrant(w) }

// lacksGrant reports whether w is a prefix with addresses that no member has.
func (l *linter) lacksGrant(w Who) bool {
	return w.Prefix.IsValid() && len(cidr.Subtract(w.Prefix, slices.Concat(l.own, l.foreign))) > 0
}

// covers reports whether the end outer matches everything that the end inner matches. It may err towards false.
func (l *linter) covers(outer, inner Who) bool {
	switch {
	case outer == Who{} || outer == Who{DNS: true} || outer == inner:
		return true
	case outer.Prefix.IsValid():
		return inner.Prefix.IsValid() && cidr.Covers(outer.Prefix, inner.Prefix)
	case inner.Site != "":
		// A name covers a site entirely or not at all, so one address of the site decides.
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
