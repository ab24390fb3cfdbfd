package announce

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// Learn announces the routes within the grant that the site's routing protocol has now, beside the configured ones.
// within is hostnet.Facts.Learned.
func (p *Publisher) Learn(within func(p netip.Prefix, limit int) []netip.Prefix) {
	prefixes, summarised := learnable(p.exportable(), p.Configured(), within)
	var warnings []finding.Finding
	if summarised {
		warnings = append(warnings, finding.Finding{
			Cause: fmt.Sprintf("the learned routes do not fit into the %d of a record, so %v is announced whole", record.MaxRoutes, prefixes),
			Fix:   "summarise them at the site's router, or list their aggregates in announce",
		})
	}
	p.cfg.Report.Set("learned-routes", warnings...)
	unlearned := !slices.ContainsFunc(p.cfg.Self.Granted(), func(g netip.Prefix) bool { return len(within(g, 1)) > 0 })
	p.mu.Lock()
	p.unlearned = unlearned
	same := slices.EqualFunc(p.learned, prefixes, func(r record.Route, p netip.Prefix) bool { return r.Prefix == p })
	if !same {
		p.learned = nil
		for _, prefix := range prefixes {
			p.learned = append(p.learned, record.Route{Prefix: prefix, Priority: p.cfg.LearnedPriority})
		}
	}
	p.mu.Unlock()
	if !same {
		p.cfg.Report.Log.Info("learned routes changed", "routes", prefixes)
		p.RoutesChanged()
	}
}

// LearnsNoneOf reports whether Learn has found no route at all, although the routes of another gateway of the site
// have a subnet that this one would announce too. Then its routing daemon is down or has lost its neighbours.
func (p *Publisher) LearnsNoneOf(theirs []record.Route) bool {
	granted := p.cfg.Self.Granted()
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.unlearned && slices.ContainsFunc(theirs, func(r record.Route) bool {
		return !r.Prefix.IsSingleIP() && cidr.CoveredBy(r.Prefix, granted) && !covers(p.routes, r.Prefix)
	})
}

// maxLearned bounds the routes that are read for one granted prefix. Configured aggregates may cover most of them.
const maxLearned = 4096

// learnable returns the learned prefixes that no configured route covers or, if they are too many, their grants.
func learnable(granted []netip.Prefix, configured []record.Route, within func(netip.Prefix, int) []netip.Prefix) (prefixes []netip.Prefix, summarised bool) {
	var used []netip.Prefix
	for _, g := range cidr.Normalize(granted) {
		if covers(configured, g) {
			continue
		}
		found := within(g, maxLearned)
		cut := len(found) == maxLearned
		if found = slices.DeleteFunc(found, func(p netip.Prefix) bool { return covers(configured, p) }); cut || len(found) > 0 {
			prefixes, used, summarised = append(prefixes, found...), append(used, g), summarised || cut
		}
	}
	if summarised || len(configured)+len(prefixes) > record.MaxRoutes {
		return used, true
	}
	return prefixes, false
}

func covers(routes []record.Route, p netip.Prefix) bool {
	return slices.ContainsFunc(routes, func(r record.Route) bool { return cidr.Covers(r.Prefix, p) })
}
