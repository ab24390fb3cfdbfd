package overlay

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// watchOwners lets the paths be watched whose death moves a route: those to
// gateways that carry a prefix for which another one that answers stands by.
// Nothing is gained by knowing sooner that a gateway without such a standby
// is gone.
func (c *control) watchOwners(d engine.Desired, room *desk) {
	large, own := c.registry.large(), c.publisher.own()
	witnessed := room.witnessed // of prefixes with a standby
	clear(witnessed)
	var watched, guarded []GatewayID
	for _, s := range d.Standby {
		r, known := c.registry.book.Get(s.Peer)
		if !known || own == nil {
			continue
		}
		if c.roster.answers(s.Peer) {
			witnessed[s.Prefix] = witnessed[s.Prefix] || large && r.Capabilities&record.Witnesses != 0
		}
		// The LAN's router address follows what this gateway knows of that one.
		if shared, ahead := goesBefore(r, own, s.Prefix); shared && (ahead || !large) {
			if watched = append(watched, s.Peer); large {
				guarded = append(guarded, s.Peer)
			}
		}
	}
	for _, r := range d.Routes {
		if tells, standby := witnessed[r.Prefix]; tells {
			guarded = append(guarded, r.Peer)
		} else if standby {
			watched = append(watched, r.Peer)
		}
	}
	c.guard(guarded)
	c.watch(watched)
}

// goesBefore reports whether two gateways both announce a prefix, and whether the first is preferred.
func goesBefore(a, b *record.Record, p netip.Prefix) (shared, ahead bool) {
	announces := func(r record.Route) bool { return r.Prefix == p }
	i, j := slices.IndexFunc(a.Routes, announces), slices.IndexFunc(b.Routes, announces)
	if i < 0 || j < 0 {
		return false, false
	}
	return true, cmp.Or(cmp.Compare(a.Routes[i].Priority, b.Routes[j].Priority), byID(a, b)) < 0
}

// drainGrace is how long a drain counts at least after its end: the longest probation of a
// gateway that started anew, and keepalived's move. The next application, within resync, ends it.
const drainGrace = 30 * time.Second

// drains are the prefixes of gateways that are drained, with the zero time, or were until then.
type drains map[netip.Prefix]time.Time

// senders are those of the prefixes that a drain moves: other sites and the hosts of the LAN do
// not change over at the same moment. All other prefixes are believed from their carrier alone.
func (ds *drains) senders(in engine.Inputs, d engine.Desired, now time.Time) map[netip.Prefix][]trust.ExchangeKey {
	drained := func(r engine.AnnouncedRoute) bool { return r.Priority == drainedPriority }
	if len(*ds) == 0 && !slices.ContainsFunc(in.Announcements, func(a engine.Announcement) bool { return slices.ContainsFunc(a.Routes, drained) }) {
		return nil
	}
	all, next := senders(d), make(drains)
	for prefix, ended := range *ds {
		if ended = cmp.Or(ended, now); now.Sub(ended) < drainGrace {
			next[prefix] = ended
		}
	}
	for _, a := range in.Announcements {
		for _, r := range a.Routes {
			if drained(r) && slices.Contains(all[r.Prefix], a.WireGuard) {
				next[r.Prefix] = time.Time{}
			}
		}
	}
	*ds = next
	out := make(map[netip.Prefix][]trust.ExchangeKey, len(next))
	for prefix := range next {
		out[prefix] = all[prefix]
	}
	return out
}

// senders are the gateways of the prefixes which several of a site announce. Each holds the
// grant, and could take the prefix at any time.
func senders(d engine.Desired) map[netip.Prefix][]trust.ExchangeKey {
	out := make(map[netip.Prefix][]trust.ExchangeKey)
	for _, s := range d.Standby {
		at, routed := findRoute(d, s.Prefix)
		if !routed { // as those of the own site
			continue
		}
		for _, id := range []GatewayID{d.Routes[at].Peer, s.Peer} { // the owner too: it may cease to be one before the next call
			if i, ok := findPeer(d, id); ok {
				out[s.Prefix] = append(out[s.Prefix], d.Peers[i].WireGuard)
			}
		}
	}
	return out
}

// preferable says which gateways count as answering when routes are chosen:
// those whose path is steady. One on probation after its path died counts as
// well if it announces a prefix for which nobody steady stands. Its own address,
// which it announces while it stands by, is a part of what the others carry.
func preferable(all []engine.Announcement, alive, steady map[GatewayID]bool) map[GatewayID]bool {
	if maps.Equal(alive, steady) { // nobody is on probation
		return steady
	}
	covered := make(map[netip.Prefix]bool)
	for _, a := range all {
		for _, r := range a.Routes {
			covered[r.Prefix] = covered[r.Prefix] || steady[a.ID]
		}
	}
	out := make(map[GatewayID]bool, len(all))
	for _, a := range all {
		out[a.ID] = steady[a.ID]
		for _, r := range a.Routes {
			out[a.ID] = out[a.ID] || alive[a.ID] && !covered[r.Prefix] && !isOwn(a, r.Prefix)
		}
	}
	return out
}

// isOwn reports whether a prefix is a single address within another one of the same
// gateway.
func isOwn(a engine.Announcement, p netip.Prefix) bool {
	return p.IsSingleIP() && slices.ContainsFunc(a.Routes, func(r engine.AnnouncedRoute) bool {
		return !r.Prefix.IsSingleIP() && r.Prefix.Contains(p.Addr())
	})
}
