package hostnet

import "net/netip"

// UplinkGuard is the policy routing that keeps packets off the routes of the uplinks while the overlay interface is missing.
// A route of Guard loses against a longer route, which DHCP can install. An UplinkGuard also holds against such a route,
// and unlike an nftables rule it outlasts a flush of the ruleset. The routes on all other interfaces still win.
// The zero value has no rules.
type UplinkGuard struct {
	// Uplinks are the interfaces whose routes do not count.
	Uplinks []string
	// Prefixes are the guarded destinations.
	Prefixes []netip.Prefix
	// Except are the parts of Prefixes that may follow a route of an uplink.
	Except []netip.Prefix
}
