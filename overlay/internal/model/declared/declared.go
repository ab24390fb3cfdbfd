// Package declared is an organisation as its file describes it (docs/reference/organisation-file.md). It compares two
// such descriptions, and keeps the history by which an issuer recognises a stale file. It is pure.
//
// A description is split into lines ([Line]), each of which is one statement, such as a rule or a grant.
// [Changes] lists the lines in which two descriptions differ, and a [History] records who has changed which lines.
package declared

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Organisation is the content of a file.
type Organisation struct {
	Name     string
	Issuers  []string
	Boundary policy.Boundary
	ACL      string
	Sites    []meshtypes.DeclaredSite // nil: the file says nothing about membership
}

// SitePool is a pool together with the name of its site. All fields together identify the pool. Its JSON form is stored.
type SitePool struct {
	Site string `json:"site"`
	meshtypes.DeclaredPool
}

// String names the pool with all its settings.
func (p SitePool) String() string {
	text := "pool " + p.Name + " of site " + p.Site
	if p.Prefix.IsValid() {
		text += " with " + p.Prefix.String()
	}
	switch {
	case p.Leaf:
		text += " for leaves"
	case p.Ephemeral:
		text += " for ephemeral members"
	}
	return text
}

// GrantsWithout returns the prefixes and roles that g has and other lacks.
func GrantsWithout(g, other meshtypes.DeclaredGateway) meshtypes.DeclaredGateway {
	return meshtypes.DeclaredGateway{
		Name:     g.Name,
		Prefixes: subtract(g.Prefixes, other.Prefixes),
		Relay:    g.Relay && !other.Relay,
		Exit:     g.Exit && !other.Exit,
		Domains:  subtract(g.Domains, other.Domains),
	}
}

// HasNoGrants reports whether the gateway has neither a prefix nor a role.
func HasNoGrants(g meshtypes.DeclaredGateway) bool {
	return len(g.Prefixes)+len(g.Domains) == 0 && !g.Relay && !g.Exit
}

// EqualGateways ignores the order of prefixes and domains.
func EqualGateways(g, other meshtypes.DeclaredGateway) bool {
	return g.Name == other.Name && HasNoGrants(GrantsWithout(g, other)) && HasNoGrants(GrantsWithout(other, g))
}

func subtract[T comparable](all, gone []T) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return slices.Contains(gone, v) })
}

// PoolPrefixes returns the prefix of the pool, if the pool has a prefix.
func PoolPrefixes(p meshtypes.DeclaredPool) []netip.Prefix {
	if !p.Prefix.IsValid() {
		return nil
	}
	return []netip.Prefix{p.Prefix}
}

// FitsPool reports whether a permanent gateway could be a member of the pool: its name is the pool's name with a number, such
// as "web-3", and it has an address from the pool's prefix, if there is one. No permanent gateway fits an ephemeral pool.
func FitsPool(p meshtypes.DeclaredPool, g meshtypes.DeclaredGateway) bool {
	number, hasName := strings.CutPrefix(g.Name, p.Name+"-")
	isNumbered := hasName && strings.Trim(number, "0123456789") == ""
	hasAddress := !p.Prefix.IsValid() || slices.ContainsFunc(g.Prefixes, p.Prefix.Overlaps)
	return !p.Ephemeral && isNumbered && hasAddress
}

// Sort orders the sites, and the gateways and pools of each site.
func Sort(sites []meshtypes.DeclaredSite) {
	slices.SortFunc(sites, func(a, b meshtypes.DeclaredSite) int { return cmp.Compare(a.Name, b.Name) })
	for _, s := range sites {
		slices.SortFunc(s.Gateways, func(a, b meshtypes.DeclaredGateway) int { return cmp.Compare(a.Name, b.Name) })
		slices.SortFunc(s.Pools, func(a, b meshtypes.DeclaredPool) int {
			return cmp.Compare(SitePool{DeclaredPool: a}.String(), SitePool{DeclaredPool: b}.String())
		})
	}
}
