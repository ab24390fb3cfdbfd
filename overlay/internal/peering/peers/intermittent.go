package peers

import (
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Intermittent reports whether a member may be down without a fault: it is ephemeral, or a laptop or program on which
// no other host depends. Such a member has single addresses only, and is neither an issuer nor a relay.
func (g *Registry) Intermittent(r *record.Record) bool {
	c := r.Chain.Certificate
	hasLAN := slices.ContainsFunc(c.Grants, func(g trust.Grant) bool { return !g.Prefix.IsSingleIP() })
	if c.Ephemeral {
		return true
	}
	routesForHosts := hasLAN || len(r.Attached) > 0
	return site.PlacementOf(r).Standalone && !routesForHosts && !Relays(r) && !g.IsIssuer(r)
}
