package hostnet

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
)

// RouteTable is an immutable set of routes. No lookup takes time in proportion to its size. The zero value is empty.
// It indexes the routes twice: by destination, and by hop, of which even a large table has only a few.
type RouteTable struct {
	byPrefix *lpm.Table[[]HostRoute] // the routes of each prefix, ascending by metric, otherwise in the kernel's order
	byHop    []hopRoutes             // sorted for findHop
}

// hop is a combination of outgoing interface, next hop and routing protocol.
type hop struct {
	link     string
	via      netip.Addr
	protocol int
}

// hopRoutes has the destinations of all routes with the same hop. The set is never empty.
type hopRoutes struct {
	hop
	to *lpm.Set
}

func hopOf(r HostRoute) hop { return hop{r.Interface, r.NextHop, r.Protocol} }

// findHop returns the position of h in byHop and true, or else the position at which to insert h and false.
func (t *RouteTable) findHop(h hop) (int, bool) {
	return slices.BinarySearchFunc(t.byHop, h, func(a hopRoutes, b hop) int {
		return cmp.Or(cmp.Compare(a.link, b.link), a.via.Compare(b.via), cmp.Compare(a.protocol, b.protocol))
	})
}

func byMetric(a, b HostRoute) int { return cmp.Compare(a.Metric, b.Metric) }

// NewRouteTable returns a table with these routes.
func NewRouteTable(routes ...HostRoute) RouteTable {
	t := RouteTable{byPrefix: new(lpm.Table[[]HostRoute])}
	for _, r := range routes {
		same := append(t.exact(r.Prefix), r)
		slices.SortStableFunc(same, byMetric)
		t.byPrefix.Insert(r.Prefix, same)
		i, found := t.findHop(hopOf(r))
		if !found {
			t.byHop = slices.Insert(t.byHop, i, hopRoutes{hopOf(r), new(lpm.Set)})
		}
		t.byHop[i].to.Insert(r.Prefix)
	}
	return t
}

// With returns a copy that has one more route.
func (t RouteTable) With(r HostRoute) RouteTable {
	return t.replace(r.Prefix, append(slices.Clone(t.exact(r.Prefix)), r))
}

// replace returns a copy of the table in which routes are the only routes to p. It sorts and retains the slice.
// The Persist methods of package lpm leave the original table unchanged, and share its memory.
func (t RouteTable) replace(p netip.Prefix, routes []HostRoute) RouteTable {
	t.byHop = slices.Clone(t.byHop)
	// In the index by hop, remove p from the hops of its old routes, and then add p to the hops of its new routes.
	for _, r := range t.exact(p) {
		if i, found := t.findHop(hopOf(r)); found {
			t.byHop[i].to = t.byHop[i].to.DeletePersist(p)
			if t.byHop[i].to.Size() == 0 {
				t.byHop = slices.Delete(t.byHop, i, i+1)
			}
		}
	}
	for _, r := range routes {
		i, found := t.findHop(hopOf(r))
		if !found {
			t.byHop = slices.Insert(t.byHop, i, hopRoutes{hopOf(r), new(lpm.Set)})
		}
		t.byHop[i].to = t.byHop[i].to.InsertPersist(p)
	}
	slices.SortStableFunc(routes, byMetric)
	if len(routes) == 0 {
		t.byPrefix = t.trie().DeletePersist(p)
	} else {
		t.byPrefix = t.trie().InsertPersist(p, routes)
	}
	return t
}

// trie returns byPrefix, or an empty table for the zero RouteTable.
func (t RouteTable) trie() *lpm.Table[[]HostRoute] {
	if t.byPrefix == nil {
		return new(lpm.Table[[]HostRoute])
	}
	return t.byPrefix
}

// exact returns the routes for exactly p, the kernel's choice first. The caller must not modify the slice.
func (t RouteTable) exact(p netip.Prefix) []HostRoute {
	routes, _ := t.trie().Get(p)
	return routes
}

// Covering yields the routes to all of p in the kernel's order of preference: by prefix length, then by metric.
func (t RouteTable) Covering(p netip.Prefix) iter.Seq[HostRoute] {
	return flatten(t.trie().Supernets(p))
}

// Within yields the routes to p and to parts of it, ascending by prefix.
func (t RouteTable) Within(p netip.Prefix) iter.Seq[HostRoute] { return flatten(t.trie().Subnets(p)) }

// Defaults returns the default routes: those of IPv4, then those of IPv6, each by metric.
func (t RouteTable) Defaults() []HostRoute {
	return slices.Concat(t.exact(netip.PrefixFrom(netip.IPv4Unspecified(), 0)), t.exact(netip.PrefixFrom(netip.IPv6Unspecified(), 0)))
}

// StaticWithin is Within for the routes that an operator has added, in no particular order.
func (t RouteTable) StaticWithin(p netip.Prefix) iter.Seq[HostRoute] {
	return func(yield func(HostRoute) bool) {
		for _, h := range t.byHop {
			if !isStatic(h.protocol) {
				continue
			}
			for q := range h.to.Subnets(p) {
				if !yield(t.route(q, h.hop)) {
					return
				}
			}
		}
	}
}

// Through yields the destination and the next hop of each route through an interface, some more than once.
func (t RouteTable) Through(link string) iter.Seq2[netip.Prefix, netip.Addr] {
	return func(yield func(netip.Prefix, netip.Addr) bool) {
		for _, h := range t.byHop {
			if h.link != link {
				continue
			}
			for p := range h.to.All() {
				if !yield(p, h.via) {
					return
				}
			}
		}
	}
}

// hops yields one route for each combination of interface, next hop and protocol.
func (t RouteTable) hops() iter.Seq[HostRoute] {
	return func(yield func(HostRoute) bool) {
		for _, h := range t.byHop {
			for p := range h.to.All() {
				if !yield(t.route(p, h.hop)) {
					return
				}
				break // the first destination represents the hop
			}
		}
	}
}

// linksInside returns the interfaces of the routes to parts of p, some more than once.
func (t RouteTable) linksInside(p netip.Prefix) (links []string) {
	for _, h := range t.byHop {
		for q := range h.to.Subnets(p) {
			if q != p {
				links = append(links, h.link)
				break
			}
		}
	}
	return links
}

// route returns the best route to p with the hop h. The pair must come from byHop, so that such a route exists.
func (t RouteTable) route(p netip.Prefix, h hop) HostRoute {
	routes := t.exact(p)
	return routes[slices.IndexFunc(routes, func(r HostRoute) bool { return hopOf(r) == h })]
}

func flatten(lists iter.Seq2[netip.Prefix, []HostRoute]) iter.Seq[HostRoute] {
	return func(yield func(HostRoute) bool) {
		for _, routes := range lists {
			for _, r := range routes {
				if !yield(r) {
					return
				}
			}
		}
	}
}
