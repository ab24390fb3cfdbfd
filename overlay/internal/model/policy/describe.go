package policy

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// describe names a range of addresses behind a member, as "SITE (ADDRESSES)". It writes the range as a prefix if possible.
func (m Member) describe(s span) string {
	addresses := fmt.Sprintf("%v-%v", s.first, s.last)
	for bits := range s.first.BitLen() + 1 {
		// Try each prefix length for a prefix that is exactly the range.
		if p := netip.PrefixFrom(s.first, bits); p == p.Masked() && cidr.Last(p) == s.last {
			addresses = p.String()
			if slices.Contains(m.Internet, p) {
				addresses = "internet"
			}
		}
	}
	if s.first == m.Overlay {
		addresses = "overlay address"
	}
	return fmt.Sprintf("%s (%s)", m.Site, addresses)
}

// describeServices lists the protocols and ports of some sets of flows, as in "tcp 22,80-90; icmp". It sorts sets.
func describeServices(sets []flowSet) string {
	slices.SortFunc(sets, func(a, b flowSet) int { return cmp.Compare(a.low, b.low) })
	var words []string
	whole := 0 // the number of protocols that are covered with all their ports
	for _, p := range protocolKinds {
		merged := mergePorts(sets, p)
		if len(merged) == 0 {
			continue
		}
		allPorts := merged[0].low == 1 && merged[0].high == math.MaxUint16
		switch {
		case p == otherProtocol:
			whole++
			words = append(words, "other protocols")
		case !p.HasPorts() || allPorts:
			whole++
			words = append(words, p.String())
		default:
			words = append(words, p.String()+" "+describePorts(merged))
		}
	}
	if whole == len(protocolKinds) {
		return "all protocols"
	}
	return strings.Join(words, "; ")
}

// mergePorts returns the sets of protocol p, with overlapping and adjacent ranges of ports merged.
// sets must be sorted by their lowest port.
func mergePorts(sets []flowSet, p Protocol) (merged []flowSet) {
	for _, s := range sets {
		if s.protocol != p {
			continue
		}
		last := len(merged) - 1
		if last >= 0 && int(s.low) <= int(merged[last].high)+1 {
			merged[last].high = max(merged[last].high, s.high)
		} else {
			merged = append(merged, s)
		}
	}
	return merged
}

func describePorts(sets []flowSet) string {
	var ranges []string
	for _, s := range sets {
		if s.low == s.high {
			ranges = append(ranges, fmt.Sprint(s.low))
		} else {
			ranges = append(ranges, fmt.Sprintf("%d-%d", s.low, s.high))
		}
	}
	return strings.Join(ranges, ",")
}
