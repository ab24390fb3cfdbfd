// Package upgradecheck lets meshd check ask the overlay what this release drops on the uplinks. The question is no part
// of the overlay's public API, and meshd cannot import the overlay's internal packages.
package upgradecheck

import "net/netip"

// Gateway describes a running gateway of release 0.5.0 or older.
type Gateway struct {
	Link   string         // the overlay interface
	Remote []netip.Prefix // the prefixes of other sites, and the overlay addresses

	// Announced and Granted are the prefixes of this site, with their addresses on the host.
	Announced, Granted []netip.Prefix
}

// EgressWarnings names the packets that the gateway sends through an uplink now, and that this release drops.
// The overlay's router sets the function, so every program that imports package overlay can call it.
var EgressWarnings func(Gateway) []string
