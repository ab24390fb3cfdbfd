package announce

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Learn announces the routes within the grant that the site's routing protocol has now, beside the configured routes.
// within is hostnet.Facts.Learned: it returns up to limit of the routing protocol's routes inside a prefix.
func (p *Publisher) Learn(within func(p netip.Prefix, limit int) []netip.Prefix) {
	prefixes, summarised := learnable(p.exportable(), p.Configured(), within)
	var warnings []finding.Finding
	if summarised {
		warnings = append(warnings, finding.Finding{
			Cause: fmt.Sprintf("the learned routes do not fit into the %d of a record, so %v is announced whole", record.MaxRoutes, prefixes),
			Fix:   "summarise them at the site's router, or list their aggregates in announce",
		})
	}
	p.cfg.Report.Set(check.LearnedRoutes, warnings...)
	// One route anywhere in the grant shows that the routing daemon works (see LacksLearnedRoutes).
	foundAny := slices.ContainsFunc(p.cfg.Self.Granted(), func(g netip.Prefix) bool { return len(within(g, 1)) > 0 })
	p.mu.Lock()
	p.learnedNothing = !foundAny
	same := slices.EqualFunc(p.learned, prefixes, func(r meshtypes.Route, prefix netip.Prefix) bool { return r.Prefix == prefix })
	if !same {
		p.learned = nil
		for _, prefix := range prefixes {
			p.learned = append(p.learned, meshtypes.Route{Prefix: prefix, Priority: p.cfg.LearnedPriority})
		}
	}
	p.mu.Unlock()
	if !same {
		p.cfg.Report.Log.Info("learned routes changed", "routes", prefixes)
		p.RoutesChanged()
	}
}

// LacksLearnedRoutes reports whether this gateway's routing daemon seems to be down or to have lost its neighbours.
// theirs are the routes of another gateway of the site. The result is true if Learn has found no route at all, although
// theirs has a subnet that this gateway would learn too: a subnet within the grant that no configured route covers.
func (p *Publisher) LacksLearnedRoutes(theirs []meshtypes.Route) bool {
	granted := p.cfg.Self.Granted()
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.learnedNothing && slices.ContainsFunc(theirs, func(r meshtypes.Route) bool {
		return !r.Prefix.IsSingleIP() && cidr.CoveredBy(r.Prefix, granted) && !covers(p.routes, r.Prefix)
	})
}

// maxLearned bounds the routes that are read for one granted prefix. Configured aggregates may cover most of them.
const maxLearned = 4096

// learnable returns the learned prefixes that no configured route covers. If those are too many for a record, it returns
// the grants that contain them instead, and summarised is true.
func learnable(
	granted []netip.Prefix, configured []meshtypes.Route, within func(netip.Prefix, int) []netip.Prefix,
) (prefixes []netip.Prefix, summarised bool) {
	var grantsWithRoutes []netip.Prefix
	for _, g := range cidr.Normalize(granted) {
		if covers(configured, g) {
			continue
		}
		found := within(g, maxLearned)
		truncated := len(found) == maxLearned
		found = slices.DeleteFunc(found, func(p netip.Prefix) bool { return covers(configured, p) })
		if truncated || len(found) > 0 {
			prefixes = append(prefixes, found...)
			grantsWithRoutes = append(grantsWithRoutes, g)
			summarised = summarised || truncated
		}
	}
	if summarised || len(configured)+len(prefixes) > record.MaxRoutes {
		return grantsWithRoutes, true
	}
	return prefixes, false
}

func covers(routes []meshtypes.Route, p netip.Prefix) bool {
	return slices.ContainsFunc(routes, func(r meshtypes.Route) bool { return cidr.Covers(r.Prefix, p) })
}
