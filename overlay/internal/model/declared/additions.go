package declared

import (
	"slices"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Addition records a gateway or a pool that a file has added or changed, for the rollback of that file.
// Either Gateway or Pool is set. Its JSON form is stored.
type Addition struct {
	Gateway string                     `json:"gateway,omitempty"`
	Before  *meshtypes.DeclaredGateway `json:"before,omitempty"` // the earlier grants of Gateway; nil if the gateway is new
	Pool    *SitePool                  `json:"pool,omitempty"`
}

// Additions returns the gateways and pools that are new in after, and the gateways whose grants differ from before.
func Additions(before, after []meshtypes.DeclaredSite) (additions []Addition) {
	gateways := make(map[string]meshtypes.DeclaredGateway)
	pools := make(map[SitePool]bool)
	for _, s := range before {
		for _, g := range s.Gateways {
			gateways[g.Name] = g
		}
		for _, p := range s.Pools {
			pools[SitePool{s.Name, p}] = true
		}
	}
	for _, s := range after {
		for _, g := range s.Gateways {
			if had, known := gateways[g.Name]; !known {
				additions = append(additions, Addition{Gateway: g.Name})
			} else if !EqualGateways(had, g) {
				additions = append(additions, Addition{Gateway: g.Name, Before: &had})
			}
		}
		for _, p := range s.Pools {
			if pool := (SitePool{s.Name, p}); !pools[pool] {
				additions = append(additions, Addition{Pool: &pool})
			}
		}
	}
	return additions
}

// Undo returns the sites as they were before the additions. It drops new gateways and pools, and restores the grants of
// changed gateways. If several additions concern one gateway, the first of them has the original grants.
func Undo(sites []meshtypes.DeclaredSite, additions []Addition) []meshtypes.DeclaredSite {
	original := make(map[string]*meshtypes.DeclaredGateway) // by name; nil for a new gateway
	added := make(map[SitePool]bool)
	// The loop runs backwards, so that the first addition of a gateway overwrites the later ones.
	for _, a := range slices.Backward(additions) {
		if a.Pool != nil {
			added[*a.Pool] = true
		} else {
			original[a.Gateway] = a.Before
		}
	}
	out := []meshtypes.DeclaredSite{} // not nil, which would mean that nothing is said about membership
	for _, s := range sites {
		kept := meshtypes.DeclaredSite{Name: s.Name}
		for _, g := range s.Gateways {
			if before, changed := original[g.Name]; !changed {
				kept.Gateways = append(kept.Gateways, g)
			} else if before != nil {
				kept.Gateways = append(kept.Gateways, *before)
			}
		}
		kept.Pools = slices.DeleteFunc(slices.Clone(s.Pools), func(p meshtypes.DeclaredPool) bool { return added[SitePool{s.Name, p}] })
		out = append(out, kept)
	}
	return out
}
