package failover

import (
	"context"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// exportPause is the interval of RunExport.
const exportPause = 250 * time.Millisecond

// Exports reports whether the site's routers are to learn the mesh's routes from this gateway: it is the active one
// for the first prefix that it shares with a live gateway. All gateways of the site decide by the same records.
func (s *Site) Exports() bool {
	own := s.cfg.Publisher.Own()
	if !s.cfg.Redistribute || own == nil || s.cutOff() {
		return false
	}
	others := slices.DeleteFunc(s.others(), func(r *record.Record) bool { return s.probed.Load() && !s.cfg.Peers.Alive(r.ID) })
	for _, route := range slices.SortedFunc(slices.Values(own.Routes), func(a, b record.Route) int { return a.Prefix.Compare(b.Prefix) }) {
		if s.isAttached(route.Prefix) { // comes and goes with its peer
			continue
		}
		shared := false
		for _, r := range others {
			i := slices.IndexFunc(r.Routes, func(theirs record.Route) bool { return theirs.Prefix == route.Prefix })
			if i < 0 {
				continue
			}
			if shared = true; (candidate{id: r.ID, priority: r.Routes[i].Priority}).compare(candidate{id: own.ID, priority: route.Priority}) < 0 {
				return false
			}
		}
		if shared {
			break
		}
	}
	return len(own.Routes) > 0
}

// cutOff reports whether the site has another gateway, and no peer at all answers. Then this gateway's uplink has
// failed and the other one exports, or there is no site to route to.
func (s *Site) cutOff() bool {
	if !s.probed.Load() || s.cfg.Adopted && s.cfg.Self.Now().Sub(s.cfg.Started) < holdDown {
		return false
	}
	others := s.others()
	return len(others) > 0 && !s.reachesOtherSite() &&
		!slices.ContainsFunc(others, func(r *record.Record) bool { return s.cfg.Peers.Alive(r.ID) })
}

// updateIsolation announces the worst priority while this gateway cannot connect its site to the others, and reports
// whether that has changed. The standby may still reach it, and would else not know that it has to export.
func (s *Site) updateIsolation() bool {
	s.probed.Store(true)
	others := s.others()
	lacksRoutes := slices.ContainsFunc(others, func(r *record.Record) bool {
		return s.cfg.Peers.Alive(r.ID) && s.cfg.Publisher.LearnsNoneOf(r.Routes)
	})
	return s.cfg.LANs.SetIsolated(len(others) > 0 && (lacksRoutes || !s.reachesOtherSite() || !s.cfg.Adopted && s.heldDown()))
}

// RunExport keeps the priority and the exported routes up to date, until ctx ends.
func (s *Site) RunExport(ctx context.Context) error {
	if !s.cfg.Redistribute {
		<-ctx.Done()
		return nil
	}
	for exported := s.Exports(); loop.Sleep(ctx, exportPause); {
		changed := s.updateIsolation()
		if exports := s.Exports(); changed || exports != exported {
			exported = exports
			s.cfg.Publisher.RoutesChanged()
		}
	}
	return nil
}
