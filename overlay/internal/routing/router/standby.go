package router

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// ownAddresses are the host routes that a standby gateway announces for itself.
//
// Other sites accept a source address only from the active gateway of its prefix, so they would drop the packets of
// a standby and of its containers. The standby therefore announces its own addresses in the shared prefixes as host
// routes, such as 10.1.0.3/32 beside 10.1.0.0/24. That works with peers of every release, because the longest prefix wins.
// It is safe, because only a holder of the grant can announce such a route (docs/decisions/0007-addresses-of-a-standby.md).
//
// Each gateway also announces its connected attached peers in the shared prefixes, because a peer may be connected to either
// gateway.
type ownAddresses struct {
	mu       sync.Mutex     // guards all below; nothing is called under it
	routes   []netip.Prefix // this host's own addresses
	attached []netip.Prefix // the prefixes of the connected attached peers
}

// updateOwnAddresses recomputes the host routes and reports whether the site has another gateway for their prefixes.
func (h *kernel) updateOwnAddresses(facts hostnet.Facts, self site.Member) bool {
	var own []netip.Addr
	for _, p := range self.Announced {
		if a := ownAddress(facts, p); a.IsValid() && !slices.Contains(own, a) {
			own = append(own, a)
		}
	}
	paired, changed := h.own.update(h.cfg.Listener.Rank, own)
	attached := slices.DeleteFunc(self.Connected(), func(p netip.Prefix) bool {
		shared, _ := h.cfg.Listener.Rank(p.Addr())
		return !shared
	})
	attachedChanged := h.own.setAttached(attached)
	if attachedChanged || changed {
		h.cfg.Listener.AnnouncementChanged()
	}
	return paired
}

func (h *kernel) WithOwnAddresses(announced []meshtypes.Route) []meshtypes.Route {
	return h.own.with(announced)
}
func (h *kernel) WithdrawOwnAddresses() {
	h.own.set(nil)
	h.own.setAttached(nil)
}

// update selects which of this host's addresses are announced as host routes. rank is Listener.Rank. The results say whether
// another gateway shares a prefix with this gateway, and whether the host routes have changed.
//
// The gateway begins to announce an address when it is the standby. The address then stays announced for as long as its
// prefix is shared, so that connections survive a failover.
func (o *ownAddresses) update(rank func(netip.Addr) (shared, first bool), own []netip.Addr) (paired, changed bool) {
	var routes []netip.Prefix
	last := o.get()
	for _, a := range own {
		shared, isActive := rank(a)
		paired = paired || shared
		p := cidr.Host(a)
		wasAnnounced := slices.Contains(last, p)
		if shared && (!isActive || wasAnnounced) {
			routes = append(routes, p)
		}
	}
	o.set(routes)
	return paired, !slices.Equal(last, routes)
}

// with returns announced plus the host routes that lie within an announced prefix, as far as they fit into a record.
// Each host route has the priority of the prefix that covers it.
func (o *ownAddresses) with(announced []meshtypes.Route) []meshtypes.Route {
	out := slices.Clone(announced)
	o.mu.Lock()
	all := slices.Concat(o.routes, o.attached)
	o.mu.Unlock()
	for _, p := range all {
		i := slices.IndexFunc(announced, func(r meshtypes.Route) bool { return cidr.Covers(r.Prefix, p) })
		same := slices.ContainsFunc(out, func(r meshtypes.Route) bool { return r.Prefix == p })
		if i >= 0 && !same && len(out) < record.MaxRoutes {
			out = append(out, meshtypes.Route{Prefix: p, Priority: announced[i].Priority})
		}
	}
	return out
}

func (o *ownAddresses) get() []netip.Prefix {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.routes
}

func (o *ownAddresses) set(routes []netip.Prefix) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.routes = routes
}

func (o *ownAddresses) setAttached(prefixes []netip.Prefix) (changed bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	changed = !slices.Equal(o.attached, prefixes)
	o.attached = prefixes
	return changed
}
