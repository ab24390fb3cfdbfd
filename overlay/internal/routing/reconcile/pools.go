package reconcile

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// pools returns the prefixes in which leaves have their addresses, as far as this host can route them into the mesh. A
// packet for a leaf without a session then reaches the device, which has the leaf looked up.
func (c *Reconciler) pools(in engine.Inputs) (out []netip.Prefix) {
	for _, r := range c.cfg.Registry.Find(hasPools) {
		if out = append(out, c.cfg.Self.Block); c.cfg.Registry.IsIssuer(r) && r.ValidAt(c.cfg.Self.Now()) {
			for _, p := range r.Pools {
				out = in.Imports.AppendAccepted(out, r.Chain.Delegation.Organisation, p)
			}
		}
	}
	if out == nil {
		return nil
	}
	cutsOff, lans := c.cutsOff(), cidr.Without(c.cfg.Self.Granted(), []netip.Prefix{c.cfg.Self.Certificate().Address})
	return slices.DeleteFunc(cidr.Sorted(out), func(p netip.Prefix) bool {
		_, collides := c.cfg.Host.Collision(p)
		return p != c.cfg.Self.Block && (collides || cutsOff(p) || slices.ContainsFunc(lans, p.Overlaps))
	})
}

// hasPools reports whether a record shows that the mesh has leaves. Their overlay addresses count as a pool.
func hasPools(r *record.Record) bool { return len(r.Pools) > 0 || r.Capabilities&record.HasLeaves != 0 }
