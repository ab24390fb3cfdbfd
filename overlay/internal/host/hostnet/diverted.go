package hostnet

import (
	"fmt"
	"net/netip"
)

// Diversion says that policy routing sends packets elsewhere, although there is a
// route through the overlay interface.
type Diversion struct {
	// Rule is like a line of `ip rule`.
	Rule string
	// Prefix is the first route of the overlay that was found to be diverted.
	Prefix netip.Prefix
	// Interface is where the packets go, "" if they are refused.
	Interface string
	// Fix is the exact command to type in a shell. It puts the routes of the
	// main table first, except for its default route.
	Fix string
}

// String is one line that names the rule, what it does and the fix.
func (d *Diversion) String() string { return d.Cause() + "; fix: " + d.Fix }

// Cause names the rule and what it does.
func (d *Diversion) Cause() string {
	if d.Interface == "" {
		return fmt.Sprintf("rule %s refuses packets for %v", d.Rule, d.Prefix)
	}
	return fmt.Sprintf("rule %s sends packets for %v to %s", d.Rule, d.Prefix, d.Interface)
}

// otherHostInSubnet takes an interface address with its prefix length, and returns another host address of the same subnet.
// It returns false if the subnet has no other address.
func otherHostInSubnet(p netip.Prefix) (netip.Addr, bool) {
	first := p.Masked().Addr()
	if isPointToPoint := p.Bits() == first.BitLen()-1; !isPointToPoint { // both addresses of a /31 or /127 are hosts (RFC 3021, RFC 6164)
		first = first.Next()
	}
	for a := first; a.IsValid() && p.Contains(a); a = a.Next() {
		if a != p.Addr() {
			return a, true
		}
	}
	return netip.Addr{}, false
}
