package policy

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// A gateway also has an overlay address, which lies in none of its grants. Deny rules for all its grants would leave
// that address open, so each of those rules covers the overlay address too.

// deniedPrefixes returns the prefixes that the deny rules have as their sources, and those that they have as their destinations.
func deniedPrefixes(rules []Rule) (from, to []netip.Prefix) {
	for _, r := range rules {
		if !r.Allow && r.From.Prefix.IsValid() {
			from = append(from, r.From.Prefix)
		}
		if !r.Allow && r.To.Prefix.IsValid() {
			to = append(to, r.To.Prefix)
		}
	}
	return cidr.Normalize(from), cidr.Normalize(to)
}

// overlaysWithin returns the overlay addresses that the prefix p of a deny rule covers. These belong to the members that
// have a grant in p, and no grant outside the prefixes denied.
func overlaysWithin(p netip.Prefix, denied []netip.Prefix, members ...Member) (overlays []netip.Prefix) {
	for _, m := range members {
		if m.Overlay.IsValid() && slices.ContainsFunc(m.Granted, p.Overlaps) && len(cidr.Difference(m.Granted, denied)) == 0 {
			overlays = append(overlays, m.overlayPrefix())
		}
	}
	return overlays
}

// withOverlays returns the end that stands for the addresses of w and for some overlay addresses, and adds it to groups.
// An allow rule may have the same prefix, so the result differs from w.
func withOverlays(groups map[Who][]netip.Prefix, w Who, overlays []netip.Prefix) Who {
	if len(overlays) == 0 {
		return w
	}
	addresses, grouped := groups[w]
	if !grouped {
		addresses = []netip.Prefix{w.Prefix}
	}
	if all := cidr.Sorted(slices.Concat(addresses, overlays)); len(all) > len(addresses) {
		w.withOverlays = true
		groups[w] = all
	}
	return w
}
