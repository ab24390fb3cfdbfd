package hostnet

import (
	"math"
	"net/netip"
)

// Rank says how a route through the overlay competes with the host's own routes for the same prefix.
type Rank uint8

// The ranks of a route.
const (
	// Fixed routes have the metric of Config.Distance.
	Fixed Rank = iota
	// Yielding routes lose against the static and OSPF routes of FRRouting, unless Config.Distance is set.
	Yielding
	// LastResort routes lose against every other route, except that of a Guard.
	LastResort
)

const (
	// yieldingDistance is above the distances of FRRouting's static routes, eBGP, OSPF, IS-IS and RIP.
	// FRRouting installs no route of its own while the kernel has one with a lower distance.
	yieldingDistance = 125
	// lastResortDistance is the highest distance below that of a Guard, as far as the metric fits an int.
	lastResortDistance = min(254, math.MaxInt>>distanceShift)
)

// metricOf returns the metric of a route through the overlay interface.
func (f Facts) metricOf(r Route) int {
	switch {
	case r.Rank == LastResort:
		return overlayMetric(lastResortDistance)
	case r.Rank == Yielding && f.Distance == 0 && !f.hasBackup(r.Prefix):
		return overlayMetric(yieldingDistance)
	}
	return overlayMetric(f.Distance)
}

// hasBackup reports whether the host has a route for exactly p whose metric is above RouteMetric, and no route of a
// routing daemon that wins. Such a route is meant as the backup of the mesh, and would beat yieldingDistance.
func (f Facts) hasBackup(p netip.Prefix) bool {
	if _, daemonWins := f.Preferred(p); daemonWins {
		return false
	}
	for _, r := range f.Routes.exact(p) {
		if r.Metric > RouteMetric && r.Metric <= overlayMetric(yieldingDistance) {
			return true
		}
	}
	return false
}
