package reconcile

import (
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// scratch has the buffers of one pass, which the next pass reuses. Their content is not valid after the pass.
type scratch struct {
	announcements            []engine.Announcement
	validated, alive, steady map[trust.GatewayID]bool // the fields of peers.State, as this pass counts them
	states                   []peers.State            // in the order of announcements
	endpoints                []endpoint               // used by unroutable
	hasStandby               map[netip.Prefix]bool    // used by monitorActive
}

// heldDown reports whether a gateway answers, but is still in hold-down.
func (s *scratch) heldDown(id trust.GatewayID) bool { return s.alive[id] && !s.steady[id] }

var scratchPool = sync.Pool{New: func() any {
	return &scratch{
		validated: make(map[trust.GatewayID]bool), alive: make(map[trust.GatewayID]bool), steady: make(map[trust.GatewayID]bool),
		hasStandby: make(map[netip.Prefix]bool),
	}
}}

// inputs collects the inputs of the engine: the valid records, the liveness of the peers, the import filter and the
// prefixes that the host cannot route. The result refers to the memory of buf.
func (c *Reconciler) inputs(buf *scratch) engine.Inputs {
	now := c.cfg.Self.Now()
	records := slices.DeleteFunc(c.cfg.Registry.All(), func(r *record.Record) bool {
		return c.cfg.Revocations.Revoked(r.Chain) || !r.ValidAt(now)
	})
	buf.announcements = c.announcements.appendAll(buf.announcements[:0], records)
	c.refreshHost(buf.announcements)
	c.learn()
	buf.states = c.cfg.Peers.States(records, buf.states)
	clear(buf.validated)
	clear(buf.alive)
	clear(buf.steady)
	in := engine.Inputs{
		Self:          c.cfg.Self.ID,
		Site:          c.cfg.Self.Certificate().Site,
		Overlay:       c.cfg.Self.Block,
		Announcements: buf.announcements,
		Proven:        buf.validated,
		ExitNodes:     c.exitNodes(),
	}
	in.Imports = c.importFilter()
	// Copy the liveness of each peer. A peer is validated once a path to it has answered a probe.
	for i, s := range buf.states {
		id := records[i].ID
		buf.validated[id] = s.Validated
		buf.alive[id] = s.Alive
		buf.steady[id] = s.Steady
		in.Announcements[i].WireGuard = s.Key
		// After a restart, a session of the last run counts as a working path until the peer is validated, so that its routes
		// stay. If both keys of the peer have such a session, the current key comes last and wins.
		for _, key := range [...]trust.ExchangeKey{records[i].PreviousWireGuard, records[i].WireGuard} {
			if !s.Validated && c.adopted.has(key) {
				buf.validated[id] = true
				buf.alive[id] = true
				buf.steady[id] = true
				in.Announcements[i].WireGuard = key
			}
		}
	}
	// Decide which gateways may get routes. standby.go has the three rules, which keep routes from moving back and forth.
	c.deferStandbys(records, buf)
	in.Alive = eligible(in.Announcements, buf.alive, buf.steady)
	for i, a := range in.Announcements {
		if buf.heldDown(a.ID) && !in.Alive[a.ID] {
			in.Alive[a.ID] = returnedWithItsSite(i, in.Announcements, buf.states)
		}
	}
	in.Local = c.unroutable(in.Announcements, buf)
	return in
}

// refreshHost reads the host's interfaces and routes again, so that the first pass after a change of the routes acts on
// that change. It also tells the host the grants and pools of all gateways.
func (c *Reconciler) refreshHost(all []engine.Announcement) {
	if !c.cfg.Host.Managed() {
		return
	}
	granted := slices.Clone(c.cfg.Self.Granted())
	for _, a := range all {
		for _, g := range a.Grants {
			granted = append(granted, g.Prefix)
		}
	}
	for _, r := range c.cfg.Registry.Find(hasPools) {
		granted = append(granted, r.Pools...)
	}
	_ = c.cfg.Host.Refresh(granted) // Host.Apply reads again, and returns the error
}

// Learn gives the publisher the exit offer and the routes of routing daemons. Call it before the gateway publishes its
// first record. If this process has taken over from a running process, that record would otherwise withdraw what the
// previous process has announced.
func (c *Reconciler) Learn() {
	c.cfg.Publisher.SetExit(c.exitCapabilities(c.offeredExit()))
	if c.cfg.Learn {
		c.refreshHost(nil)
		c.learn()
	}
}

// learn gives the publisher the routes that routing daemons have learned, if Config.Learn is set.
func (c *Reconciler) learn() {
	if c.cfg.Learn {
		c.cfg.Publisher.Learn(c.cfg.Host.Facts().Learned)
	}
}

// announcementCache keeps the engine's form of each record until the record is replaced.
type announcementCache map[trust.GatewayID]cachedAnnouncement

type cachedAnnouncement struct {
	record       *record.Record
	announcement engine.Announcement
}

// appendAll appends the announcement of each record to out. Their slices are shared and must not be changed.
func (c *announcementCache) appendAll(out []engine.Announcement, records []*record.Record) []engine.Announcement {
	if *c == nil || len(*c) > 2*len(records) { // more than half of the entries are stale
		*c = make(announcementCache, len(records))
	}
	for _, r := range records {
		cached := (*c)[r.ID]
		if cached.record != r {
			cached = cachedAnnouncement{r, announcement(r)}
			(*c)[r.ID] = cached
		}
		out = append(out, cached.announcement)
	}
	return out
}

// announcement converts a record into the form that the engine takes.
func announcement(r *record.Record) engine.Announcement {
	c := r.Chain.Certificate
	a := engine.Announcement{
		ID:         r.ID,
		Name:       c.Gateway,
		Site:       c.Site,
		Org:        r.Chain.Delegation.Organisation,
		WireGuard:  r.WireGuard,
		Overlay:    r.Overlay,
		Left:       r.Left,
		Exit:       site.ExitOf(r),
		Standalone: site.PlacementOf(r).Standalone,
	}
	for _, g := range c.Grants {
		a.Grants = append(a.Grants, engine.Grant{Prefix: g.Prefix, Claim: r.Chain.Claim(g)})
	}
	for _, attached := range r.Attached {
		a.Attached = append(a.Attached, attached.Prefix)
	}
	a.Routes = append(a.Routes, r.Routes...)
	return a
}

// endpoint is the underlay address of a peer's direct path.
type endpoint struct {
	addr    netip.Addr
	gateway string
}

// unroutable returns the peers' prefixes that this host cannot route into the overlay: it has a route of its own for
// them, or the route would capture the packets to a peer's endpoint.
func (c *Reconciler) unroutable(all []engine.Announcement, buf *scratch) []engine.Local {
	endpoints := buf.endpoints[:0]
	for _, a := range all {
		if to, ok := c.cfg.Listener.Path(a.ID); ok && a.ID != c.cfg.Self.ID && to.Via.IsDirect() {
			endpoints = append(endpoints, endpoint{to.Via.Addr().Addr(), a.Name})
		}
	}
	buf.endpoints = endpoints
	slices.SortFunc(endpoints, func(a, b endpoint) int {
		if c := a.addr.Compare(b.addr); c != 0 {
			return c
		}
		return strings.Compare(a.gateway, b.gateway)
	})
	var out []engine.Local
	for _, a := range all {
		if a.ID == c.cfg.Self.ID {
			continue
		}
		for _, r := range a.Routes {
			reason, collides := c.cfg.Host.Collision(r.Prefix)
			// An endpoint inside the prefix is harmless if the host keeps the packets for that endpoint out of the overlay.
			for _, e := range cidr.Within(r.Prefix, endpoints, func(e endpoint) netip.Addr { return e.addr }) {
				if !collides && !c.cfg.Host.Keeps(e.addr, r.Prefix) {
					reason, collides = "covers the endpoint of "+e.gateway, true
				}
			}
			if collides {
				out = append(out, engine.Local{Prefix: r.Prefix, Reason: reason})
			}
		}
	}
	return out
}
