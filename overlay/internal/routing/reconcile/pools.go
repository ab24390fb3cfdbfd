package reconcile

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// addPools sets d.Pools to the prefixes in which leaves have their addresses. A packet for a leaf without a session then
// reaches the device, which starts the lookup of that leaf. A pool that this host cannot route goes into d.Refused.
func (c *Reconciler) addPools(in engine.Inputs, d *engine.Desired) {
	records := c.cfg.Registry.Find(hasPools)
	if len(records) == 0 {
		return
	}
	pools := []netip.Prefix{c.cfg.Self.Block}
	cutsOff := c.cutsOff()
	lans := cidr.Without(c.cfg.Self.Granted(), []netip.Prefix{c.cfg.Self.Certificate().Address})
	for _, r := range records {
		if !c.cfg.Registry.IsIssuer(r) || !r.ValidAt(c.cfg.Self.Now()) {
			continue
		}
		for _, pool := range r.Pools {
			for _, p := range in.Imports.AppendAccepted(nil, r.Chain.Delegation.Organisation, pool) {
				reason, collides := c.cfg.Host.Collision(p)
				switch {
				case collides: // Collision has given the reason
				case cutsOff(p):
					reason = "covers the endpoint of a gateway"
				case slices.ContainsFunc(lans, p.Overlaps):
					reason = "overlaps a grant of this gateway"
				default:
					pools = append(pools, p)
					continue
				}
				cert := r.Chain.Certificate
				d.Refused = append(d.Refused, engine.Refused{Prefix: p, Peer: r.ID, Name: cert.Gateway, Site: cert.Site, Reason: "this pool of leaves " + reason})
			}
		}
	}
	d.Pools = cidr.Sorted(pools)
	slices.SortStableFunc(d.Refused, func(a, b engine.Refused) int { return a.Prefix.Compare(b.Prefix) })
}

// hasPools reports whether a record shows that the mesh has leaves. A record without pools can show that too, and addPools
// then routes the block of the overlay addresses as a pool.
func hasPools(r *record.Record) bool { return len(r.Pools) > 0 || r.Capabilities&record.HasLeaves != 0 }
