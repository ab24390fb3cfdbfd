package routeset

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// Constraints are the facts about a gateway that decide whether a route set fits, that is, may take effect:
//
//   - Every prefix of the set lies within a granted prefix, and overlaps no prefix of an attached router.
//   - No prefix to announce contains a more specific prefix that the configuration announces.
//   - Every LAN route lies within a prefix that the configuration or any set announces.
//   - No earlier set routes the prefix of a LAN route through another next hop.
type Constraints struct {
	Granted   []netip.Prefix // the prefixes that the gateway is allowed to announce
	Announced []netip.Prefix // what the configuration announces, without the sets and the attached routers
	Attached  []Attached
	// NoLAN is the reason why this gateway cannot route through hosts of its LANs. It is empty if the gateway can.
	NoLAN string
}

// Attached is an attached router, with the networks behind that router.
type Attached struct {
	Name     string
	Prefixes []netip.Prefix
}

// Fit returns the sets that are compatible with the constraints and with each other. problems has an *Error for each
// set that Fit has left out, by the name of the set. Of two conflicting sets, the earlier set wins.
func Fit(sets []Set, a Constraints) (fitting []Set, problems map[string]error) {
	fitting, problems = slices.Clone(sets), make(map[string]error)
	for {
		i, err := a.firstConflict(fitting)
		if err == nil {
			return fitting, problems
		}
		problems[fitting[i].Name] = &Error{fitting[i].Name, err}
		// Check all sets again, because a LAN route of another set may rely on a prefix that the removed set announced.
		fitting = slices.Delete(fitting, i, i+1)
	}
}

// firstConflict returns the index of the first set that does not fit, and the reason. The error is nil if all sets fit.
// It checks the announcements of all sets first, because a LAN route may lie within a prefix that any set announces.
func (a Constraints) firstConflict(sets []Set) (int, error) {
	announced := slices.Clone(a.Announced)
	lanRoutes := 0
	for i, s := range sets {
		if err := a.checkAnnounce(s); err != nil {
			return i, err
		}
		announced = append(announced, s.Announce...)
		lanRoutes += len(s.LAN)
		if i >= MaxSets || lanRoutes > MaxAllLAN {
			return i, fmt.Errorf("want at most %d sets with at most %d routes in all", MaxSets, MaxAllLAN)
		}
	}
	for i, s := range sets {
		for _, r := range s.LAN {
			if err := a.checkLAN(r, announced, sets[:i]); err != nil {
				return i, err
			}
		}
	}
	return 0, nil
}

// checkAnnounce refuses a prefix that is not granted, that overlaps the prefixes of an attached router, or that contains
// a more specific prefix of the configuration.
func (a Constraints) checkAnnounce(s Set) error {
	for _, p := range s.Announce {
		if !covered(p, a.Granted) {
			return &core.GrantError{Prefix: p, Granted: a.Granted}
		}
		if err := a.checkAttached(p); err != nil {
			return err
		}
		for _, q := range a.Announced {
			if q != p && covers(p, q) {
				return fmt.Errorf("announce %v: the configuration announces %v, which is a part of it", p, q)
			}
		}
	}
	return nil
}

// checkLAN checks one LAN route. announced has the prefixes of the configuration and of all sets. before has the earlier
// sets, which must not route the same prefix through another next hop.
func (a Constraints) checkLAN(r core.LANRoute, announced []netip.Prefix, before []Set) error {
	if a.NoLAN != "" {
		return fmt.Errorf("lan %v via %v: %s", r.Prefix, r.Via, a.NoLAN)
	}
	if !covered(r.Prefix, a.Granted) {
		return &core.GrantError{Prefix: r.Prefix, Granted: a.Granted}
	}
	if err := a.checkAttached(r.Prefix); err != nil {
		return err
	}
	if !covered(r.Prefix, announced) {
		return fmt.Errorf("lan %v: not within anything that this gateway announces", r.Prefix)
	}
	for _, s := range before {
		for _, o := range s.LAN {
			if o.Prefix == r.Prefix && o.Via != r.Via {
				return fmt.Errorf("lan %v via %v: route set %s has it via %v", r.Prefix, r.Via, s.Name, o.Via)
			}
		}
	}
	return nil
}

// checkAttached refuses a prefix that overlaps a prefix of an attached router. The gateway announces the router's
// prefixes only while the router is up, and routes them to the router.
func (a Constraints) checkAttached(p netip.Prefix) error {
	for _, o := range a.Attached {
		for _, q := range o.Prefixes {
			if p.Overlaps(q) {
				return fmt.Errorf("%v: overlaps %v of the attached router %s", p, q, o.Name)
			}
		}
	}
	return nil
}

// Merge returns routes plus the prefixes that the sets announce. It leaves out a prefix that another route covers.
func Merge(routes []core.Route, sets []Set) []core.Route {
	var more []netip.Prefix
	for _, s := range sets {
		more = append(more, s.Announce...)
	}
	// Add the shortest prefixes first, because they may cover longer prefixes.
	slices.SortStableFunc(more, func(a, b netip.Prefix) int { return a.Bits() - b.Bits() })
	out := slices.Clone(routes)
	for _, p := range more {
		if !slices.ContainsFunc(out, func(r core.Route) bool { return covers(r.Prefix, p) }) {
			out = append(out, core.Route{Prefix: p, Priority: priority(p, routes, LAN(sets))})
		}
	}
	return out
}

// priority returns the priority with which the gateway announces p, a prefix of a set. Of the gateways of a site that
// announce a prefix, the other sites prefer the gateway with the lowest value. That gateway is active for the prefix.
//
// The gateway that is active for a LAN must also be active for the prefixes behind that LAN. The hosts of the LAN send to
// only one gateway, and WireGuard at the other sites accepts packets from a prefix only from the active gateway.
// So if p overlaps a LAN route, p gets the priority of the announced route that contains the LAN route's next hop.
// Any other prefix gets the lowest value among routes.
func priority(p netip.Prefix, routes []core.Route, lan []core.LANRoute) uint16 {
	for _, l := range lan {
		at := slices.IndexFunc(routes, func(r core.Route) bool { return r.Prefix.Contains(l.Via) })
		if at >= 0 && p.Overlaps(l.Prefix) {
			return routes[at].Priority
		}
	}
	if len(routes) == 0 {
		return 0 // the default priority
	}
	return slices.MinFunc(routes, func(a, b core.Route) int { return int(a.Priority) - int(b.Priority) }).Priority
}

// LAN returns the routes of all sets, each prefix once.
func LAN(sets []Set) []core.LANRoute {
	var out []core.LANRoute
	for _, s := range sets {
		for _, r := range s.LAN {
			if !slices.Contains(out, r) {
				out = append(out, r)
			}
		}
	}
	return out
}

// covered reports whether p lies within one of the prefixes in by.
func covered(p netip.Prefix, by []netip.Prefix) bool {
	return slices.ContainsFunc(by, func(q netip.Prefix) bool { return covers(q, p) })
}

// covers reports whether p lies within q.
func covers(q, p netip.Prefix) bool { return q.Bits() <= p.Bits() && q.Contains(p.Addr()) }
