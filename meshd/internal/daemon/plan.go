package daemon

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// plan is the desired state of a gateway. It is immutable.
//
// The configuration, the grant and the route sets can contradict each other, and a plan has the part that fits together.
// The grant comes first: a configured prefix that is not granted is left out. Then each route set is accepted or refused
// as a whole, depending on the grant, the configuration and the other sets.
type plan struct {
	conf      *conf.Config
	granted   []netip.Prefix   // the prefixes that the gateway's certificate grants
	initial   []netip.Prefix   // the grants that a strict gateway announces by default; see core.Mesh.InitialGrants
	usable    attach.Desired   // conf without the ungranted prefixes
	ungranted []ungranted      // the prefixes that usable leaves out
	sets      []routeset.Set   // all stored sets, sorted by name
	accepted  []routeset.Set   // the sets that are in effect, sorted by name
	refused   map[string]error // why each of the other sets is not in effect, by name
}

// newPlan decides which route sets are compatible with the configuration, the grant and
// each other. last is the name of the set that is being changed, or "". That set loses every conflict with another set.
func newPlan(c *conf.Config, granted, initial []netip.Prefix, sets []routeset.Set, last string) *plan {
	p := &plan{conf: c, granted: granted, initial: initial, sets: sets}
	p.usable, p.ungranted = grantedPart(c, granted)
	// Without the key announce (nil Routes), a gateway announces all its grants. A strict gateway announces only its
	// initial grants, so that an issuer cannot make it announce more.
	if c.Strict && c.Routes == nil {
		p.usable.Announce = p.usable.BaseRoutes(initial)
	}
	// BaseRoutes are the routes that the gateway announces apart from attachments and route sets.
	limits := routeset.Constraints{Granted: granted, Announced: prefixesOf(p.desired().BaseRoutes(granted))}
	for _, o := range c.OpenVPN {
		limits.Attached = append(limits.Attached, routeset.Attached{Name: o.Name, Prefixes: o.Prefixes})
	}
	for _, w := range c.WireGuard {
		limits.Attached = append(limits.Attached, routeset.Attached{Name: w.Name, Prefixes: w.Prefixes})
	}
	if c.Device != core.DeviceTUN {
		limits.NoLAN = fmt.Sprintf("this gateway has no network interface to route from (device: %s)", c.Device)
	}
	// Fit prefers the earlier sets, so the set named last moves to the end.
	order := slices.Clone(sets)
	if i, found := findSet(sets, last); found {
		order = append(slices.Delete(order, i, i+1), sets[i])
	}
	p.accepted, p.refused = routeset.Fit(order, limits)
	slices.SortFunc(p.accepted, func(a, b routeset.Set) int { return strings.Compare(a.Name, b.Name) })
	return p
}

// desired returns the part of the plan that package attach applies. An attachment that cannot start is no error.
func (p *plan) desired() attach.Desired {
	d := p.usable
	d.Sets = p.accepted
	d.BestEffort = true
	return d
}

// breaks returns an error if a change from old to p would put a route set out of effect. The error is the reason why p
// refuses the first such set.
func (p *plan) breaks(old *plan) error {
	for _, name := range slices.Sorted(maps.Keys(p.refused)) {
		if _, found := findSet(old.accepted, name); found {
			return p.refused[name]
		}
	}
	return nil
}

// origin says why the gateway announces prefix, such as "configuration" or "router r30a, route set pods".
func (p *plan) origin(prefix netip.Prefix, granted []netip.Prefix) string {
	var words []string
	if slices.Contains(prefixesOf(p.desired().BaseRoutes(granted)), prefix) {
		if p.conf.Routes == nil {
			words = append(words, "granted")
		} else {
			words = append(words, "configuration")
		}
	}
	for _, o := range p.conf.OpenVPN {
		if slices.Contains(o.Prefixes, prefix) {
			words = append(words, "router "+o.Name)
		}
	}
	for _, w := range p.conf.WireGuard {
		if slices.Contains(w.Prefixes, prefix) {
			words = append(words, "peer "+w.Name)
		}
	}
	// A route set counts if prefix equals or contains one of the prefixes of the set.
	covered := func(q netip.Prefix) bool { return prefix.Bits() <= q.Bits() && prefix.Contains(q.Addr()) }
	for _, s := range p.accepted {
		if slices.ContainsFunc(s.Announce, covered) {
			words = append(words, "route set "+s.Name)
		}
	}
	return strings.Join(words, ", ")
}

// isForPeers reports whether a prefix has addresses of plain WireGuard peers. The host has a route for such
// addresses only while their peer is connected.
func (p *plan) isForPeers(prefix netip.Prefix) bool {
	for _, w := range p.conf.WireGuard {
		if slices.ContainsFunc(w.Prefixes, prefix.Overlaps) {
			return true
		}
	}
	return false
}

// findSet searches sets that are sorted by name, like slices.BinarySearch.
func findSet(sets []routeset.Set, name string) (int, bool) {
	return slices.BinarySearchFunc(sets, name, func(s routeset.Set, name string) int { return strings.Compare(s.Name, name) })
}

func prefixesOf(routes []core.Route) []netip.Prefix {
	out := make([]netip.Prefix, len(routes))
	for i, r := range routes {
		out[i] = r.Prefix
	}
	return out
}
