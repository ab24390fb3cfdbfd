package reconcile

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// monitorActive enables fast failure detection for the peers whose failure moves a route: the active gateways of
// prefixes that have a live standby. Without a standby, earlier detection gains nothing.
func (c *Reconciler) monitorActive(d engine.Desired, buf *scratch) {
	large, own := c.cfg.Registry.Large(), c.cfg.Publisher.Own()
	reports := buf.standbyReports // has the prefixes with a live standby; true if that reports failures of the active gateway
	clear(reports)
	var always, whileUsed []trust.GatewayID
	for _, s := range d.Standby {
		r, known := c.cfg.Registry.Get(s.Peer)
		if !known || own == nil {
			continue
		}
		if c.cfg.Peers.Alive(s.Peer) {
			reports[s.Prefix] = reports[s.Prefix] || large && r.Capabilities&record.ReportsFailure != 0
		}
		// A gateway of this site: the LAN's virtual router address follows its liveness.
		if shared, ahead := preferred(r, own, s.Prefix); shared && (ahead || !large) {
			if always = append(always, s.Peer); large {
				whileUsed = append(whileUsed, s.Peer)
			}
		}
	}
	for _, r := range d.Routes {
		if reported, standby := reports[r.Prefix]; reported {
			whileUsed = append(whileUsed, r.Peer)
		} else if standby {
			always = append(always, r.Peer)
		}
	}
	c.cfg.Prober.WatchWhileBusy(whileUsed)
	c.cfg.Prober.Watch(always)
}

// preferred reports whether two gateways both announce a prefix, and whether a is preferred to b.
func preferred(a, b *record.Record, p netip.Prefix) (shared, ahead bool) {
	announces := func(r record.Route) bool { return r.Prefix == p }
	i, j := slices.IndexFunc(a.Routes, announces), slices.IndexFunc(b.Routes, announces)
	if i < 0 || j < 0 {
		return false, false
	}
	return true, cmp.Or(cmp.Compare(a.Routes[i].Priority, b.Routes[j].Priority), a.ID.Compare(b.ID)) < 0
}

// drainGrace is how long a drain or a hold-down still counts after its end: the longest hold-down, plus
// keepalived's failover. The next pass after that, within resync, ends it.
const drainGrace = 30 * time.Second

// drains maps the prefixes of gateways that are drained or in hold-down to the end of that, which is zero while it lasts.
type drains map[netip.Prefix]time.Time

// senders returns the gateways that may send from each prefix that a drain or a failback moves, because other sites
// and the hosts of the LAN do not switch at the same moment. Any other prefix is accepted only from its active gateway.
func (ds *drains) senders(in engine.Inputs, d engine.Desired, heldDown func(trust.GatewayID) bool, now time.Time) map[netip.Prefix][]trust.ExchangeKey {
	drained := func(r engine.AnnouncedRoute) bool { return r.Priority == router.DrainedPriority }
	moves := func(a engine.Announcement) bool { return heldDown(a.ID) || slices.ContainsFunc(a.Routes, drained) }
	if len(*ds) == 0 && !slices.ContainsFunc(in.Announcements, moves) {
		return nil
	}
	all, next := redundantGateways(d), make(drains)
	for prefix, ended := range *ds {
		if ended = cmp.Or(ended, now); now.Sub(ended) < drainGrace {
			next[prefix] = ended
		}
	}
	for _, a := range in.Announcements {
		for _, r := range a.Routes {
			if (drained(r) || heldDown(a.ID)) && slices.Contains(all[r.Prefix], a.WireGuard) {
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

// redundantGateways returns the keys of the gateways of each prefix that has a standby. Each of them holds the grant
// and could become active at any time.
func redundantGateways(d engine.Desired) map[netip.Prefix][]trust.ExchangeKey {
	out := make(map[netip.Prefix][]trust.ExchangeKey)
	for _, s := range d.Standby {
		at, routed := findRoute(d, s.Prefix)
		if !routed { // such as a prefix of this site
			continue
		}
		for _, id := range []trust.GatewayID{d.Routes[at].Peer, s.Peer} { // the active one too: it may be the standby before the next call
			if i, ok := findPeer(d, id); ok {
				out[s.Prefix] = append(out[s.Prefix], d.Peers[i].WireGuard)
			}
		}
	}
	return out
}

// eligible returns the gateways that count as alive in route selection: those out of hold-down, and those in
// hold-down that announce a prefix for which no steady gateway exists. The host route that a standby announces for
// itself is not such a prefix, because the active gateway's prefix covers it. A steady gateway that shuts down or has
// lost its LAN does not count against a gateway that can forward.
func eligible(all []engine.Announcement, alive, steady map[trust.GatewayID]bool) map[trust.GatewayID]bool {
	if maps.Equal(alive, steady) { // no gateway is in hold-down
		return steady
	}
	announced, forwarded := make(map[netip.Prefix]bool), make(map[netip.Prefix]bool) // by a steady gateway
	for _, a := range all {
		for _, r := range a.Routes {
			announced[r.Prefix] = announced[r.Prefix] || steady[a.ID]
			forwarded[r.Prefix] = forwarded[r.Prefix] || steady[a.ID] && r.Priority != router.LastResort
		}
	}
	out := make(map[trust.GatewayID]bool, len(all))
	for _, a := range all {
		out[a.ID] = steady[a.ID]
		for _, r := range a.Routes {
			covered := forwarded[r.Prefix] || announced[r.Prefix] && r.Priority == router.LastResort
			out[a.ID] = out[a.ID] || alive[a.ID] && !covered && !isOwnAddress(a, r.Prefix)
		}
	}
	return out
}

// sameOutage is the longest time between the first replies of two gateways that return from the same outage.
const sameOutage = 2 * time.Second

// returnedWithItsSite reports whether gateway i and the steady gateways that share a prefix with it have all been down.
// After such an outage, as of this gateway's own uplink, the standby is no more reliable than the active gateway. A
// hold-down would move the routes twice.
func returnedWithItsSite(i int, all []engine.Announcement, states []peers.State) bool {
	shared := func(r engine.AnnouncedRoute) bool {
		return slices.ContainsFunc(all[i].Routes, func(own engine.AnnouncedRoute) bool { return own.Prefix == r.Prefix })
	}
	for j, other := range states {
		earlier := other.Steady && states[i].Since.Sub(other.Since) > sameOutage
		if earlier && slices.ContainsFunc(all[j].Routes, shared) {
			return false
		}
	}
	return states[i].Returning && len(all[i].Routes) > 0
}

// deferStandbys gives a preferred gateway the time sameOutage to answer, if its standby has answered first. A gateway that
// starts would otherwise send through the standby for a moment, whose source NAT resets the open connections.
func (c *Reconciler) deferStandbys(records []*record.Record, buf *scratch) {
	var unreached []*record.Record
	for _, r := range records {
		if !buf.validated[r.ID] && !r.Left && r.ID != c.cfg.Self.ID {
			unreached = append(unreached, r)
		}
	}
	for i, standby := range records {
		left := sameOutage - time.Since(buf.states[i].Since)
		isNew := buf.states[i].Validated && left > 0 && !c.HasPeer(standby.ID)
		if !isNew || !slices.ContainsFunc(unreached, func(r *record.Record) bool { return isStandbyOf(standby, r) }) {
			continue
		}
		buf.validated[standby.ID] = false
		buf.alive[standby.ID] = false
		buf.steady[standby.ID] = false
		time.AfterFunc(left, c.Trigger)
	}
}

// isStandbyOf reports whether another gateway is preferred for a prefix of standby.
func isStandbyOf(standby, other *record.Record) bool {
	return slices.ContainsFunc(standby.Routes, func(r record.Route) bool {
		_, ahead := preferred(other, standby, r.Prefix)
		return ahead
	})
}

// isOwnAddress reports whether p is a host route within another prefix of the same gateway.
func isOwnAddress(a engine.Announcement, p netip.Prefix) bool {
	return p.IsSingleIP() && slices.ContainsFunc(a.Routes, func(r engine.AnnouncedRoute) bool {
		return !r.Prefix.IsSingleIP() && r.Prefix.Contains(p.Addr())
	})
}
