package declared

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// WithoutFile returns the sites without the grants and pools that an applied file has added, so that an issuer can
// withdraw them. file is the history entry of that file. A line that a later file has changed stays.
// The gateways stay members, because a later file can give a grant back, but cannot undo a revocation.
// The second result has the lines that are left out.
func (h History) WithoutFile(sites []meshtypes.DeclaredSite, file Entry) (kept []meshtypes.DeclaredSite, lines []LineID) {
	added := h.lastChangedBy(file)
	// leavesOut reports whether the file has added a line, and if so appends the line to the second result.
	leavesOut := func(l Line) bool {
		if added[l.ID()] {
			lines = append(lines, l.ID())
		}
		return added[l.ID()]
	}
	kept = []meshtypes.DeclaredSite{} // not nil, which would mean that nothing is said about membership
	for _, s := range sites {
		rest := meshtypes.DeclaredSite{Name: s.Name}
		for _, g := range s.Gateways {
			rest.Gateways = append(rest.Gateways, withoutLines(g, leavesOut))
		}
		rest.Pools = slices.DeleteFunc(slices.Clone(s.Pools), func(p meshtypes.DeclaredPool) bool {
			return leavesOut(SitePool{s.Name, p}.line())
		})
		kept = append(kept, rest)
	}
	return kept, lines
}

// lastChangedBy returns the lines of an entry that no later file has changed. The entries of commands do not count,
// because an issuer that first sees the lines after a partition attributes those lines to a command.
func (h History) lastChangedBy(file Entry) map[LineID]bool {
	lines := setOf(file.Lines)
	for _, e := range h.Entries {
		isFile := e.Copy != Copy{} || e.Policy != nil || e.RolledBack
		isLater := compareEntries(e, file) < 0 // the latest entry sorts first
		if !isFile || !isLater {
			continue
		}
		for _, id := range e.Lines {
			delete(lines, id)
		}
	}
	return lines
}

// withoutLines returns the gateway without the grants whose lines match.
func withoutLines(g meshtypes.DeclaredGateway, matches func(Line) bool) meshtypes.DeclaredGateway {
	// The argument of leavesOut is a gateway with a single grant, so that grants spells the line as Lines does.
	leavesOut := func(only meshtypes.DeclaredGateway) bool { return matches(grantLine(g, grantWords(only)[0])) }
	g.Prefixes = slices.DeleteFunc(slices.Clone(g.Prefixes), func(p netip.Prefix) bool {
		return leavesOut(meshtypes.DeclaredGateway{Prefixes: []netip.Prefix{p}})
	})
	g.Domains = slices.DeleteFunc(slices.Clone(g.Domains), func(d string) bool {
		return leavesOut(meshtypes.DeclaredGateway{Domains: []string{d}})
	})
	g.Relay = g.Relay && !leavesOut(meshtypes.DeclaredGateway{Relay: true})
	g.Exit = g.Exit && !leavesOut(meshtypes.DeclaredGateway{Exit: true})
	return g
}
