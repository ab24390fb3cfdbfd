package failover

import (
	"context"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// exportPause is the interval of RunExport.
const exportPause = 250 * time.Millisecond

// Exports reports whether the site's routers are to learn the mesh's routes from this gateway.
//
// Of several gateways, only one exports: the gateway that is active for the lowest prefix that they share. All gateways
// of the site decide by the same records, and so agree. A gateway that shares none of its prefixes with a live gateway
// exports too. A gateway without routes, or one that is cut off, does not export.
func (s *Site) Exports() bool {
	own := s.cfg.Publisher.Own()
	if !s.cfg.Redistribute || own == nil || s.cutOff() {
		return false
	}
	// Right after the start no gateway has answered yet, so no gateway counts as down.
	isDown := func(r *record.Record) bool { return s.probed.Load() && !s.cfg.Peers.Alive(r.ID) }
	others := slices.DeleteFunc(s.others(), isDown)
	byPrefix := func(a, b meshtypes.Route) int { return a.Prefix.Compare(b.Prefix) }
	for _, route := range slices.SortedFunc(slices.Values(own.Routes), byPrefix) {
		if s.isAttached(route.Prefix) { // The prefix is announced only while its peer is connected.
			continue
		}
		ours := candidate{id: own.ID, priority: route.Priority}
		shared := false
		for _, r := range others {
			i := slices.IndexFunc(r.Routes, func(theirs meshtypes.Route) bool { return theirs.Prefix == route.Prefix })
			if i < 0 {
				continue
			}
			shared = true
			theirs := candidate{id: r.ID, priority: r.Routes[i].Priority}
			if theirs.compare(ours) < 0 {
				return false // The other gateway is active for this prefix.
			}
		}
		if shared {
			break // This gateway is active for the lowest shared prefix, and higher prefixes do not matter.
		}
	}
	return len(own.Routes) > 0
}

// cutOff reports whether the site has another gateway, and no peer at all answers. Either the uplink of this gateway has
// failed and the other gateway exports, or there is no site to route to. In both cases this gateway must not export.
func (s *Site) cutOff() bool {
	// Silence means nothing right after a start, when the peers have not had the time to answer.
	if !s.probed.Load() {
		return false
	}
	justAdopted := s.cfg.Adopted && s.cfg.Self.Now().Sub(s.cfg.Started) < holdDown
	if justAdopted {
		return false
	}
	others := s.others()
	if len(others) == 0 || s.reachesOtherSite() {
		return false
	}
	reachesOwnSite := slices.ContainsFunc(others, func(r *record.Record) bool { return s.cfg.Peers.Alive(r.ID) })
	return !reachesOwnSite
}

// updateIsolation sets the worst priority while this gateway cannot connect its site to other sites, and reports whether
// the isolation has changed. The standby may still reach this gateway over the LAN, and so sees no failure. Only the
// priority tells the standby that it must export.
func (s *Site) updateIsolation() bool {
	s.probed.Store(true) // The first call comes exportPause after the start.
	return s.cfg.LANs.SetIsolated(s.isolated())
}

// isolated reports whether the site has another gateway, and this gateway cannot connect the site to other sites.
func (s *Site) isolated() bool {
	others := s.others()
	if len(others) == 0 {
		return false
	}
	lacksRoutes := slices.ContainsFunc(others, func(r *record.Record) bool {
		return s.cfg.Peers.Alive(r.ID) && s.cfg.Publisher.LacksLearnedRoutes(r.Routes)
	})
	if lacksRoutes {
		return true
	}
	if !s.reachesOtherSite() {
		return true
	}
	mayHaveCrashed := !s.cfg.Adopted && s.heldDown()
	return mayHaveCrashed
}

// RunExport keeps the priority and the exported routes up to date, until ctx ends.
func (s *Site) RunExport(ctx context.Context) error {
	if !s.cfg.Redistribute {
		<-ctx.Done()
		return nil
	}
	exported := s.Exports()
	for loop.Sleep(ctx, exportPause) {
		changed := s.updateIsolation()
		if exports := s.Exports(); changed || exports != exported {
			exported = exports
			s.cfg.Publisher.RoutesChanged()
		}
	}
	return nil
}
