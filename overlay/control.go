package overlay

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/wgdev"
)

// resync is how often the desired state is compared with the real one even
// when nothing happened: it repairs what others changed on the host.
const resync = 30 * time.Second

// firstRetry is half of the time after which what could not be applied is tried
// again, with a fresh look at the host; it doubles up to resync.
const firstRetry = 250 * time.Millisecond

// settle lets a burst of events become one application.
const settle = 20 * time.Millisecond

// control brings the device and the host in line with what is wanted. Nobody else
// changes them. It collects what registry, roster, publisher and operator say, and tells
// others when what is in force changed.
type control struct {
	*board
	self      *self
	registry  *registry
	roster    *roster
	publisher *publisher
	where     *whereabouts
	mtu       int
	device    wgdev.Device
	heritage  *heritage // nil: none
	host      host
	pace      *pace
	dirty     chan struct{} // capacity 1: the desired state may have changed

	path    func(GatewayID) (path.Path, bool)
	watch   func([]GatewayID)    // of gateways, more often than others
	guard   func([]GatewayID)    // the same while they are sent packets
	done    func(engine.Desired) // is in force from now on
	moved   func()               // packets may leave from other addresses of this host
	shifted func()               // others may have to reach this gateway elsewhere

	applied atomic.Pointer[applied]
	said    sayings         // used by apply alone
	drains  drains          // the same
	senders []policy.Sender // the same
	lans    *lanWatch

	mu     sync.Mutex // guards all below; nothing is called under it
	lan    []LANRoute
	accept []netip.Prefix
}

// applied is the last desired state that was put into effect.
type applied struct {
	desired engine.Desired
}

// run owns the desired state. Events only mark it dirty; a missed one
// costs time, not truth.
func (c *control) run(ctx context.Context) error {
	again, last := resync, ""
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-c.dirty:
		case <-c.pace.later:
			if c.pace.behind.Load() {
				again = min(again, putOffFor)
			}
			continue
		case <-time.After(c.lans.wait(time.Now(), again)):
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(settle):
		}
		c.pace.behind.Store(false)
		text := ""
		if err := c.apply(ctx); err != nil && ctx.Err() == nil {
			if text = err.Error(); text != last {
				c.log.Error("desired state not wholly applied", "err", err)
			}
			if last == "" {
				again = firstRetry
			}
			again = min(2*again, resync)
		} else {
			again = resync
		}
		c.warn("apply", text)
		last = text
		c.pace.wait(ctx, c.registry.book.Len())
	}
}

// apply computes the desired state and puts the difference into effect. Only
// Open and the control loop call it.
func (c *control) apply(ctx context.Context) error {
	room := desks.Get().(*desk)
	defer desks.Put(room)
	in := c.inputs(room)
	want := engine.Compute(in)
	wgdev.Share(c.device, c.drains.senders(in, want, time.Now())) // before the routes move
	var had engine.Desired
	if last := c.applied.Load(); last != nil {
		had = last.desired
	}
	changes := engine.Diff(had, want)
	filter := c.police(in, want, len(changes) > 0)
	if err := c.device.Apply(ctx, changes); err != nil {
		return fmt.Errorf("configure device: %w", err)
	}
	narrow := c.narrow(want)
	if stack := c.device.Netstack(); stack != nil {
		stack.SetNarrow(narrow)
		stack.SetFilter(filter)
	}
	added := newPeers(had, want)
	c.openSessions(added)
	c.roster.configured(want.Peers)
	c.mu.Lock()
	lan := slices.Clone(c.lan)
	c.mu.Unlock()
	c.applied.Store(&applied{desired: want})
	c.done(want)
	c.watchOwners(want, room)
	c.announce(had, want, added)

	err := c.host.apply(ctx, hostState{
		overlay:   c.self.overlay,
		mtu:       c.mtu,
		routes:    overlayRoutes(routePrefixes(want.Routes), want),
		announced: prefixesOf(c.publisher.announces()),
		narrow:    narrow,
		lan:       lan,
		policy:    filter,
		held:      func() []netip.Prefix { return c.held(want) },
	})
	c.where.look()
	if err != nil {
		return fmt.Errorf("configure host: %w", err)
	}
	return nil
}

// newPeers are those of want that had lacks.
func newPeers(had, want engine.Desired) (out []engine.Peer) {
	for _, p := range want.Peers {
		if !hasPeer(had, p.ID) {
			out = append(out, p)
		}
	}
	return out
}

// openSessions begins a handshake with every new peer. Both sides do: that of
// the one that configured the other last arrives at a peer that knows it, so
// that no packet waits for WireGuard's retry after 5 s.
func (c *control) openSessions(added []engine.Peer) {
	for _, p := range added {
		if err := c.device.Initiate(p.WireGuard); err != nil {
			c.log.Debug("session not begun", "peer", p.Name, "err", err)
		}
	}
}

// overlayRoutes appends the overlay addresses of all peers to out, so that the gateways
// themselves reach each other.
func overlayRoutes(out []netip.Prefix, d engine.Desired) []netip.Prefix {
	out = slices.Grow(out, len(d.Peers))
	for _, p := range d.Peers {
		if p.Overlay.IsValid() {
			out = append(out, netip.PrefixFrom(p.Overlay, 128))
		}
	}
	return out
}

// narrow are the routes that bear shorter packets than the interface, with their MTU.
func (c *control) narrow(d engine.Desired) map[netip.Prefix]int {
	out := make(map[netip.Prefix]int)
	add := func(id GatewayID, p netip.Prefix) {
		path, ok := c.path(id)
		mtu := innerMTU(c.mtu, path)
		if !ok || mtu == c.mtu {
			return
		}
		if p.Addr().Is6() {
			mtu = max(minMTU, mtu) // the rest travels in pieces
		}
		out[p] = mtu
	}
	for _, r := range d.Routes {
		add(r.Peer, r.Prefix)
	}
	for _, p := range d.Peers {
		if p.Overlay.IsValid() {
			add(p.ID, netip.PrefixFrom(p.Overlay, 128))
		}
	}
	return out
}

// desk is the memory of an application, kept for the next one. Nothing in it outlasts one.
type desk struct {
	announcements         []engine.Announcement
	proven, alive, steady map[GatewayID]bool
	standings             []standing
	endpoints             []endpointOf
	witnessed             map[netip.Prefix]bool
}

var desks = sync.Pool{New: func() any {
	return &desk{proven: make(map[GatewayID]bool), alive: make(map[GatewayID]bool), steady: make(map[GatewayID]bool), witnessed: make(map[netip.Prefix]bool)}
}}

// inputs collects what the engine decides from.
func (c *control) inputs(room *desk) engine.Inputs {
	now := c.self.now()
	records := slices.DeleteFunc(c.registry.book.All(), func(r *record.Record) bool {
		return c.registry.revocations.Revoked(r.Chain) || !r.ValidAt(now)
	})
	room.announcements = c.said.of(records, room.announcements[:0])
	room.standings = c.roster.standings(records, room.standings)
	clear(room.proven)
	clear(room.alive)
	clear(room.steady)
	in := engine.Inputs{
		Self:          c.self.id,
		Site:          c.self.certificate().Site,
		Overlay:       c.self.block,
		Announcements: room.announcements,
		Proven:        room.proven,
	}
	c.mu.Lock()
	in.Accept = slices.Clone(c.accept)
	c.mu.Unlock()
	alive, steady := room.alive, room.steady
	for i, s := range room.standings {
		id := records[i].ID
		in.Proven[id], alive[id], steady[id] = s.proven, s.alive, s.steady
		in.Announcements[i].WireGuard = s.key
		for _, key := range [...]trust.ExchangeKey{records[i].PreviousWireGuard, records[i].WireGuard} {
			if !s.proven && c.heritage.has(key) {
				in.Proven[id], alive[id], steady[id] = true, true, true
				in.Announcements[i].WireGuard = key
			}
		}
	}
	in.Alive = preferable(in.Announcements, alive, steady)
	in.Local = c.localPrefixes(in.Announcements, room)
	return in
}

// sayings are what the engine needs of records, kept for as long as the
// records stand. Open and the control loop use it, one after the other.
type sayings map[GatewayID]saying

type saying struct {
	record       *record.Record
	announcement engine.Announcement
}

// of appends the announcement of each record to out. Their lists are not to be changed.
func (s *sayings) of(records []*record.Record, out []engine.Announcement) []engine.Announcement {
	if *s == nil || len(*s) > 2*len(records) { // more than half have gone
		*s = make(sayings, len(records))
	}
	for _, r := range records {
		said := (*s)[r.ID]
		if said.record != r {
			said = saying{r, announcement(r)}
			(*s)[r.ID] = said
		}
		out = append(out, said.announcement)
	}
	return out
}

// announcement is what the engine needs of a record.
func announcement(r *record.Record) engine.Announcement {
	c := r.Chain.Certificate
	a := engine.Announcement{
		ID:        r.ID,
		Name:      c.Gateway,
		Site:      c.Site,
		Org:       r.Chain.Delegation.Organisation,
		WireGuard: r.WireGuard,
		Overlay:   r.Overlay,
		Left:      r.Left,
	}
	for _, g := range c.Grants {
		a.Grants = append(a.Grants, engine.Grant{Prefix: g.Prefix, Claim: r.Chain.Claim(g)})
	}
	for _, route := range r.Routes {
		a.Routes = append(a.Routes, engine.AnnouncedRoute{Prefix: route.Prefix, Priority: route.Priority})
	}
	return a
}

// held are the prefixes that packets reach through the mesh or not at all. One that
// holds an address where another gateway was found, or where a ticket says that it
// is, is not among them unless this host has a longer route there: nobody would be
// found any more.
func (c *control) held(d engine.Desired) []netip.Prefix {
	addrs := slices.Concat(c.roster.everProven(), c.where.seeds())
	host := func(a netip.AddrPort) netip.Addr { return a.Addr().Unmap() }
	slices.SortFunc(addrs, func(a, b netip.AddrPort) int { return host(a).Compare(host(b)) })
	held := slices.DeleteFunc(slices.Clone(d.Held), func(p netip.Prefix) bool {
		return slices.ContainsFunc(lyingIn(p, addrs, host), func(a netip.AddrPort) bool { return !c.host.keeps(host(a), p) })
	})
	return append(held, c.self.block)
}

// announce tells watchers and the log what changed in peers, routes and conflicts.
func (c *control) announce(had, want engine.Desired, added []engine.Peer) {
	for _, p := range added {
		path, ok := c.path(p.ID)
		if r, known := c.registry.book.Get(p.ID); known && ok {
			e := c.roster.event(r, path)
			e.Kind = EventPeerUp
			c.log.Info("peer up", "peer", e.Gateway, "site", e.Site, "path", e.Path, "rtt", path.RTT)
			c.events.emit(e)
		}
	}
	for _, r := range want.Routes {
		at, existed := findRoute(had, r.Prefix)
		e := Event{Kind: EventRouteAdded, Gateway: r.Name, Site: r.Site, Prefix: r.Prefix, Text: r.Why}
		switch {
		case !existed:
			c.log.Info("route added", "route", r.Prefix, "peer", r.Name, "site", r.Site)
		case had.Routes[at].Peer != r.Peer:
			e.Kind = EventRouteMoved
			c.log.Info("route moved", "route", r.Prefix, "peer", r.Name, "site", r.Site)
		default:
			continue
		}
		c.events.emit(e)
	}
	for _, r := range had.Routes {
		if _, stays := findRoute(want, r.Prefix); stays {
			continue
		}
		c.events.emit(Event{Kind: EventRouteRemoved, Gateway: r.Name, Site: r.Site, Prefix: r.Prefix})
		c.log.Info("route removed", "route", r.Prefix, "peer", r.Name, "site", r.Site)
	}
	for _, conflict := range want.Conflicts {
		if !slices.Contains(had.Conflicts, conflict) {
			c.events.emit(Event{Kind: EventConflict, Prefix: conflict.Prefix, Gateway: conflict.Loser, Text: conflict.Reason})
			c.log.Warn("overlapping grants", "route", conflict.Prefix, "peer", conflict.Loser, "err", conflict.Reason)
		}
	}
	for _, r := range want.Refused {
		if !slices.Contains(had.Refused, r) {
			c.events.emit(Event{Kind: EventRefused, Prefix: r.Prefix, Gateway: r.Name, Text: r.Reason})
			c.log.Warn("route not installed", "route", r.Prefix, "peer", r.Name, "err", r.Reason)
		}
	}
}

// knows reports whether the device knows a gateway.
func (c *control) knows(id GatewayID) bool {
	last := c.applied.Load()
	return last != nil && last.has(id)
}

// carried are the prefixes that lead into the mesh.
func (c *control) carried() []netip.Prefix {
	last := c.applied.Load()
	if last == nil {
		return nil
	}
	return routePrefixes(last.desired.Routes)
}

// has reports whether a gateway is a peer of the device.
func (a *applied) has(id GatewayID) bool { return hasPeer(a.desired, id) }

func hasPeer(d engine.Desired, id GatewayID) bool {
	_, found := findPeer(d, id)
	return found
}

func findPeer(d engine.Desired, id GatewayID) (int, bool) {
	return slices.BinarySearchFunc(d.Peers, id, func(p engine.Peer, id GatewayID) int { return compareIDs(p.ID, id) })
}

func findRoute(d engine.Desired, p netip.Prefix) (int, bool) {
	return slices.BinarySearchFunc(d.Routes, p, func(r engine.Route, p netip.Prefix) int { return r.Prefix.Compare(p) })
}

// hostChanged is called when addresses or routes of the host change.
func (c *control) hostChanged() {
	c.moved()
	wake(c.dirty)
	c.shifted()
}

func (c *control) setAccept(accept []netip.Prefix) {
	c.mu.Lock()
	c.accept = slices.Clone(accept)
	c.mu.Unlock()
	wake(c.dirty)
}
