package reconcile

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// When a prefix moves to another site, two certificates change, and a gateway learns of them in either order. In between,
// the prefix may be in no grant that the gateway knows, or in its own grant before it has a route. Nothing tells a move
// from a release, so each change of a grant leaves the prefix its unreachable route for settleTime.

// settleTime is how long the second record of a move may take.
const settleTime = time.Minute

// grantChanges has the grants that have changed within settleTime.
type grantChanges struct {
	holdings map[trust.GatewayID]holding // as of the last pass; used by apply only
	recent   atomic.Pointer[[]grantChange]
}

// holding is what a gateway is granted, and the prefixes of its attached peers.
type holding struct {
	grants   []engine.Grant
	attached []netip.Prefix
}

// grantChange is a prefix that a gateway has lost, or that a gateway of this LAN has gained.
type grantChange struct {
	site   site.ID
	prefix netip.Prefix
	gained bool
	at     time.Time
}

// trackGrants compares the grants with those of the last pass, and schedules the pass that ends the protection.
func (c *Reconciler) trackGrants(announcements []engine.Announcement, self site.Member) {
	if !c.cfg.Host.Managed() {
		return
	}
	var changes []grantChange
	before := c.grants.holdings
	c.grants.holdings = make(map[trust.GatewayID]holding, len(before))
	track := func(id trust.GatewayID, placement site.Placement, now holding) {
		c.grants.holdings[id] = now
		if old, known := before[id]; known && !slices.Equal(old.grants, now.grants) {
			inThisLAN := id == self.ID || self.SharesLAN(placement)
			changes = append(changes, old.changesTo(now, placement.Site, inThisLAN)...)
		}
	}
	track(self.ID, self.Placement, holdingOf(self)) // the own record lags behind the certificate
	for _, a := range announcements {
		if a.ID != self.ID && !a.Left {
			track(a.ID, a.Placement(), holding{a.Grants, a.Attached})
		}
	}
	if len(changes) > 0 {
		time.AfterFunc(settleTime, c.Trigger)
	}
	c.grants.recent.Store(new(append(changes, c.grants.unsettled()...)))
}

func holdingOf(m site.Member) (h holding) {
	for _, p := range m.Granted {
		h.grants = append(h.grants, engine.Grant{Prefix: p})
	}
	for _, a := range m.Attached {
		h.attached = append(h.attached, a.Prefix)
	}
	return h
}

// changesTo returns the changes between two holdings of a gateway. Of the prefixes that this LAN has lost, only the attached
// ones count, because the others had no unreachable route, and may lie behind the default route.
func (h holding) changesTo(next holding, of site.ID, inThisLAN bool) (changes []grantChange) {
	had, has := grantedPrefixes(h.grants), grantedPrefixes(next.grants)
	lost := cidr.Difference(had, has)
	now := time.Now()
	if inThisLAN {
		lost = cidr.Intersect(lost, h.attached)
		for _, p := range cidr.Difference(has, had) {
			changes = append(changes, grantChange{site: of, prefix: p, gained: true, at: now})
		}
	}
	for _, p := range lost {
		changes = append(changes, grantChange{site: of, prefix: p, at: now})
	}
	return changes
}

func grantedPrefixes(grants []engine.Grant) (prefixes []netip.Prefix) {
	for _, g := range grants {
		prefixes = append(prefixes, g.Prefix)
	}
	return prefixes
}

// unsettled returns the changes that are younger than settleTime.
func (g *grantChanges) unsettled() []grantChange {
	recent := g.recent.Load()
	if recent == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(*recent), func(c grantChange) bool { return time.Since(c.at) >= settleTime })
}

// grantsInUse returns the grants of the gateways of this LAN. A grant that has just changed counts only once its gateway
// announces the prefix, because an attached peer has no route until then.
func grantsInUse(m *site.Model, changes []grantChange) (inUse []netip.Prefix) {
	for member := range m.Members {
		if member != &m.Self && !m.Self.SharesLAN(member.Placement) {
			continue
		}
		for _, p := range member.Granted {
			hasChanged := slices.ContainsFunc(changes, func(c grantChange) bool { return cidr.Covers(c.prefix, p) })
			if !hasChanged || slices.ContainsFunc(member.Announced, p.Overlaps) {
				inUse = append(inUse, p)
			}
		}
	}
	return inUse
}
