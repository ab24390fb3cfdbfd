package conf

import (
	"fmt"
	"net/netip"
	"slices"
)

// seenLAN is a prefix that checkLAN has accepted, with its line in the file.
type seenLAN struct {
	prefix netip.Prefix
	line   int
}

// checkLAN reports whether prefix can be announced as a LAN, and then adds it to seen. It records a fault for a prefix
// that overlaps a prefix in seen, or that no certificate can grant (docs/dev/protocol.md, section 2, Gateway certificate).
// The gateway's actual certificate is not known here.
func (p *parser) checkLAN(seen *[]seenLAN, field string, prefix netip.Prefix) bool {
	least := 8
	if prefix.Addr().Is6() {
		least = 16
	}
	want := fmt.Sprintf("the prefix of a LAN, /%d or longer", least)
	switch addr := prefix.Addr(); {
	case prefix.Bits() < least:
		p.Fault(field, fmt.Sprintf("%v is too short a prefix to announce", prefix), want)
		return false
	case addr.IsLoopback(), addr.IsLinkLocalUnicast(), addr.IsMulticast():
		p.Fault(field, fmt.Sprintf("%v is not routable", prefix), want)
		return false
	}
	for _, other := range *seen {
		if other.prefix.Overlaps(prefix) {
			p.Fault(field, fmt.Sprintf("%v overlaps %v in line %d", prefix, other.prefix, other.line), "prefixes that do not overlap")
			return false
		}
	}
	*seen = append(*seen, seenLAN{prefix, p.Line(field)})
	return true
}

// checkOverlap reports at field each of prefixes that overlaps one of others. other is the field that lists others.
func (p *parser) checkOverlap(field string, prefixes []netip.Prefix, other string, others []netip.Prefix) {
	for _, x := range prefixes {
		for _, y := range others {
			if x.Overlaps(y) {
				p.Fault(field, fmt.Sprintf("%v overlaps %v in line %d", x, y, p.Line(other)), "prefixes that do not overlap")
			}
		}
	}
}

// Covers reports whether p lies within one prefix of the list.
func Covers(list []netip.Prefix, p netip.Prefix) bool {
	return slices.ContainsFunc(list, func(q netip.Prefix) bool { return q.Bits() <= p.Bits() && q.Contains(p.Addr()) })
}

// Outermost returns the prefixes that no other prefix of the list covers, ascending.
func Outermost(list []netip.Prefix) (out []netip.Prefix) {
	// In this order, a prefix comes directly before all prefixes that it covers, so one comparison for each prefix is enough.
	for _, p := range slices.SortedFunc(slices.Values(list), netip.Prefix.Compare) {
		if len(out) == 0 || !out[len(out)-1].Overlaps(p) {
			out = append(out, p)
		}
	}
	return out
}
