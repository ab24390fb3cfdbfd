package routeset

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay"
)

// Constraints are the conditions that route sets must be compatible with.
type Constraints struct {
	Granted   []netip.Prefix
	Announced []netip.Prefix // without any set, and without attached routers
	Attached  []Attached
	// NoLAN says why this gateway routes nothing through hosts of LANs; empty
	// means that it does.
	NoLAN string
}

// Attached is what lies behind an attached router.
type Attached struct {
	Name     string
	Prefixes []netip.Prefix
}

// Fit returns the sets that are compatible with the constraints and with each other, and an
// *Error for each of the rest, by name. Of two conflicting sets the earlier one wins.
func Fit(sets []Set, a Constraints) (fitting []Set, problems map[string]error) {
	fitting, problems = slices.Clone(sets), make(map[string]error)
	for {
		i, err := a.firstConflict(fitting)
		if err == nil {
			return fitting, problems
		}
		problems[fitting[i].Name] = &Error{fitting[i].Name, err}
		fitting = slices.Delete(fitting, i, i+1) // others may depend on it
	}
}

// firstConflict returns the first set that does not fit, and why.
func (a Constraints) firstConflict(sets []Set) (int, error) {
	announced := slices.Clone(a.Announced)
	lan := 0
	for i, s := range sets {
		if err := a.checkAnnounce(s); err != nil {
			return i, err
		}
		announced = append(announced, s.Announce...)
		if lan += len(s.LAN); i >= MaxSets || lan > MaxAllLAN {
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

func (a Constraints) checkAnnounce(s Set) error {
	for _, p := range s.Announce {
		if !covered(p, a.Granted) {
			return &overlay.GrantError{Prefix: p, Granted: a.Granted}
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

func (a Constraints) checkLAN(r overlay.LANRoute, announced []netip.Prefix, before []Set) error {
	if a.NoLAN != "" {
		return fmt.Errorf("lan %v via %v: %s", r.Prefix, r.Via, a.NoLAN)
	}
	if !covered(r.Prefix, a.Granted) {
		return &overlay.GrantError{Prefix: r.Prefix, Granted: a.Granted}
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

// checkAttached refuses a prefix behind an attached router: that is announced only while the
// router is up, and routed to it.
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

// Merge adds what sets announce to routes, without what is covered already.
func Merge(routes []overlay.Route, sets []Set) []overlay.Route {
	var more []netip.Prefix
	for _, s := range sets {
		more = append(more, s.Announce...)
	}
	// The shortest first: it may cover others.
	slices.SortStableFunc(more, func(a, b netip.Prefix) int { return a.Bits() - b.Bits() })
	out := slices.Clone(routes)
	for _, p := range more {
		if !slices.ContainsFunc(out, func(r overlay.Route) bool { return covers(r.Prefix, p) }) {
			out = append(out, overlay.Route{Prefix: p, Priority: priority(p, routes, LAN(sets))})
		}
	}
	return out
}

// priority makes the gateway that is active for a LAN also active for the prefixes behind that LAN: the hosts of the LAN
// send to only one gateway, and WireGuard accepts a prefix only from the active gateway. A prefix with a next hop gets the
// priority of the route that contains the next hop, and any other prefix the best priority of routes.
func priority(p netip.Prefix, routes []overlay.Route, lan []overlay.LANRoute) uint16 {
	for _, l := range lan {
		if at := slices.IndexFunc(routes, func(r overlay.Route) bool { return r.Prefix.Contains(l.Via) }); at >= 0 && p.Overlaps(l.Prefix) {
			return routes[at].Priority
		}
	}
	if len(routes) == 0 {
		return 0
	}
	return slices.MinFunc(routes, func(a, b overlay.Route) int { return int(a.Priority) - int(b.Priority) }).Priority
}

// LAN returns the routes of all sets, each prefix once.
func LAN(sets []Set) []overlay.LANRoute {
	var out []overlay.LANRoute
	for _, s := range sets {
		for _, r := range s.LAN {
			if !slices.Contains(out, r) {
				out = append(out, r)
			}
		}
	}
	return out
}

func covered(p netip.Prefix, by []netip.Prefix) bool {
	return slices.ContainsFunc(by, func(q netip.Prefix) bool { return covers(q, p) })
}

// covers reports whether p lies within q.
func covers(q, p netip.Prefix) bool { return q.Bits() <= p.Bits() && q.Contains(p.Addr()) }
