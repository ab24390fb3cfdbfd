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
)

// Organisation is the content of a file.
type Organisation struct {
	Name     string
	Issuers  []string
	Boundary policy.Boundary
	ACL      string
	Sites    []Site // nil: the file says nothing about membership
}

// Site has the permanent gateways and the pools of one site. It mirrors overlay.DeclaredSite.
type Site struct {
	Name     string
	Gateways []Gateway
	Pools    []Pool
}

// Gateway is a permanent member, or a ticket for such a member. Its JSON form is stored.
type Gateway struct {
	Name     string         `json:"name"`
	Prefixes []netip.Prefix `json:"prefixes,omitempty"`
	Relay    bool           `json:"relay,omitempty"`
	Exit     bool           `json:"exit,omitempty"`
	Domains  []string       `json:"domains,omitempty"`
}

// Pool admits the members of reusable or ephemeral tickets. It mirrors overlay.DeclaredPool. Its JSON form is stored.
type Pool struct {
	Name      string       `json:"name"`            // the beginning of the members' names
	Prefix    netip.Prefix `json:"prefix,omitzero"` // the members' addresses; zero if the pool assigns none
	Ephemeral bool         `json:"ephemeral,omitempty"`
	Leaf      bool         `json:"leaf,omitempty"`
}

// SitePool is a pool together with the name of its site. All fields together identify the pool. Its JSON form is stored.
type SitePool struct {
	Site string `json:"site"`
	Pool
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

// Without returns the prefixes and roles that g has and other lacks.
func (g Gateway) Without(other Gateway) Gateway {
	return Gateway{
		Name:     g.Name,
		Prefixes: subtract(g.Prefixes, other.Prefixes),
		Relay:    g.Relay && !other.Relay,
		Exit:     g.Exit && !other.Exit,
		Domains:  subtract(g.Domains, other.Domains),
	}
}

// IsEmpty reports whether the gateway has neither a prefix nor a role.
func (g Gateway) IsEmpty() bool { return len(g.Prefixes)+len(g.Domains) == 0 && !g.Relay && !g.Exit }

// Equal ignores the order of prefixes and domains.
func (g Gateway) Equal(other Gateway) bool {
	return g.Name == other.Name && g.Without(other).IsEmpty() && other.Without(g).IsEmpty()
}

func subtract[T comparable](all, gone []T) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return slices.Contains(gone, v) })
}

// Prefixes returns the prefix of the pool, if the pool has a prefix.
func (p Pool) Prefixes() []netip.Prefix {
	if !p.Prefix.IsValid() {
		return nil
	}
	return []netip.Prefix{p.Prefix}
}

// Fits reports whether a permanent gateway could be a member of the pool: its name is the pool's name with a number, such
// as "web-3", and it has an address from the pool's prefix, if there is one. No permanent gateway fits an ephemeral pool.
func (p Pool) Fits(g Gateway) bool {
	number, hasName := strings.CutPrefix(g.Name, p.Name+"-")
	isNumbered := hasName && strings.Trim(number, "0123456789") == ""
	hasAddress := !p.Prefix.IsValid() || slices.ContainsFunc(g.Prefixes, p.Prefix.Overlaps)
	return !p.Ephemeral && isNumbered && hasAddress
}

// Sort orders the sites, and the gateways and pools of each site.
func Sort(sites []Site) {
	slices.SortFunc(sites, func(a, b Site) int { return cmp.Compare(a.Name, b.Name) })
	for _, s := range sites {
		slices.SortFunc(s.Gateways, func(a, b Gateway) int { return cmp.Compare(a.Name, b.Name) })
		slices.SortFunc(s.Pools, func(a, b Pool) int { return cmp.Compare(SitePool{Pool: a}.String(), SitePool{Pool: b}.String()) })
	}
}
