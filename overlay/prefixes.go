package overlay

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// covers reports whether p lies within g.
func covers(g, p netip.Prefix) bool { return g.Bits() <= p.Bits() && g.Contains(p.Addr()) }

// normal sorts prefixes and leaves out those that lie within others.
func normal(prefixes []netip.Prefix) []netip.Prefix {
	var out []netip.Prefix
	for i, p := range prefixes {
		if !slices.ContainsFunc(prefixes, func(q netip.Prefix) bool { return q != p && covers(q, p) }) &&
			!slices.Contains(prefixes[:i], p) {
			out = append(out, p)
		}
	}
	slices.SortFunc(out, netip.Prefix.Compare)
	return out
}

// sorted returns prefixes in the order of a certificate, each once.
func sorted(prefixes []netip.Prefix) []netip.Prefix {
	out := slices.Clone(prefixes)
	slices.SortFunc(out, netip.Prefix.Compare)
	return slices.Compact(out)
}

// without returns the prefixes that lie within none of held.
func without(prefixes, held []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(prefixes), func(p netip.Prefix) bool { return coveredBy(p, held) })
}

func grantsOf(c *trust.Certificate) []netip.Prefix {
	var out []netip.Prefix
	for _, g := range c.Grants {
		out = append(out, g.Prefix)
	}
	return out
}

// routesTo announces each prefix with the highest preference.
func routesTo(prefixes []netip.Prefix) []Route {
	var out []Route
	for _, p := range prefixes {
		out = append(out, Route{Prefix: p})
	}
	return out
}

func prefixesOf(routes []Route) []netip.Prefix {
	var out []netip.Prefix
	for _, r := range routes {
		out = append(out, r.Prefix)
	}
	return out
}

func routePrefixes(routes []engine.Route) []netip.Prefix {
	out := slices.Grow([]netip.Prefix(nil), len(routes))
	for _, r := range routes {
		out = append(out, r.Prefix)
	}
	return out
}

// coveredBy reports whether p lies within one of held.
func coveredBy(p netip.Prefix, held []netip.Prefix) bool {
	return slices.ContainsFunc(held, func(g netip.Prefix) bool { return covers(g, p) })
}

// lyingIn returns those of a list, ascending by address, whose address is in a prefix.
func lyingIn[T any](p netip.Prefix, sorted []T, addr func(T) netip.Addr) []T {
	first, _ := slices.BinarySearchFunc(sorted, p.Masked().Addr(), func(x T, a netip.Addr) int { return addr(x).Compare(a) })
	end := first
	for end < len(sorted) && p.Contains(addr(sorted[end])) {
		end++
	}
	return sorted[first:end]
}
