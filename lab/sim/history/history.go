// Package history draws histories of uplink faults, and says which gateways must carry packets afterwards and how soon.
// It shares no code with the product. The simulator (make sim-recovery) and the robustness test play the histories.
package history

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// History is a mesh and the faults that happen to it. All times are in seconds since the mesh was first connected.
type History struct {
	Seed   uint64
	Sites  []Site // the first site is the hub: public, and a relay
	Faults []Fault
	// Founder is the site that has created the mesh.
	Founder int `json:",omitempty"`
	// Mishaps happen one after the other, before the faults. The mesh has a second issuer then.
	Mishaps []Mishap `json:",omitempty"`
	// Busy says that all sites send packets during the faults. Otherwise they begin when the last fault has ended.
	Busy bool
}

// Site is a gateway and its uplink.
type Site struct {
	Access Access
	// Named says that a public gateway has a dynamic DNS name in its endpoints. The name follows the address.
	Named bool `json:",omitempty"`
	// Seeded says that the name is in the seeds of the other sites instead.
	Seeded  bool `json:",omitempty"`
	Relay   bool `json:",omitempty"`
	Metered bool `json:",omitempty"`
	// ResolverBehindTunnel says that the resolver of the host needs the mesh, and that its upstream server does not.
	ResolverBehindTunnel bool `json:",omitempty"`
	// Unreachable is the number of further addresses that the gateway announces, and that no peer can reach.
	Unreachable int `json:",omitempty"`
	// NATTimeout is how long its NATs keep an idle mapping.
	NATTimeout int `json:",omitempty"`
}

// Access says how a gateway is connected to the internet.
type Access string

// The values of Access.
const (
	Public    Access = "public"
	HomeNAT   Access = "home NAT"      // endpoint-independent mapping that preserves the port
	Remapping Access = "remapping NAT" // endpoint-independent mapping, with a new port for each mapping
	Symmetric Access = "symmetric NAT"
	CGNAT     Access = "CGNAT" // a home NAT behind a remapping NAT
)

// Fault happens at one site, from At to At+For.
type Fault struct {
	Kind  Kind
	Site  int
	Other int `json:",omitempty"` // the second site of NoRoute
	At    int
	For   int `json:",omitempty"`
	// Permanent says that a Crash or NoRoute is never repaired. For is then 0.
	Permanent bool `json:",omitempty"`
}

// Kind is a kind of fault.
type Kind string

// The kinds of faults.
const (
	LossIn     Kind = "loss-in"     // the site receives nothing
	LossOut    Kind = "loss-out"    // nothing leaves the site
	Outage     Kind = "outage"      // both
	HeavyLoss  Kind = "heavy-loss"  // HeavyLossPercent in each direction
	Stall      Kind = "stall"       // datagrams are queued in both directions, and arrive at the end
	Suspend    Kind = "suspend"     // the process sends nothing, and reads the queue of its socket at the end
	Crash      Kind = "crash"       // the gateway loses power, and starts again at the end
	NoRoute    Kind = "no-route"    // two sites cannot reach each other directly
	NATReset   Kind = "nat-reset"   // the NATs forget their mappings at At
	NewAddress Kind = "new-address" // the site gets another public address at At; its DNS name follows at At+For
)

// HeavyLossPercent is the loss of HeavyLoss.
const HeavyLossPercent = 60

// End returns when the fault is repaired.
func (f Fault) End() int { return f.At + f.For }

// Active reports whether the fault is in effect at a time.
func (f Fault) Active(at int) bool { return at >= f.At && (f.Permanent || at < f.End()) }

// End returns when the last fault is repaired.
func (h History) End() (end int) {
	for _, f := range h.Faults {
		end = max(end, f.End())
	}
	return end
}

// ChangesAt reports whether a fault begins or ends at a time.
func (h History) ChangesAt(at int) bool {
	return slices.ContainsFunc(h.Faults, func(f Fault) bool { return f.At == at || f.End() == at })
}

// Has reports whether a fault of one of the kinds is in effect at a site.
func (h History) Has(site, at int, kinds ...Kind) bool {
	return slices.ContainsFunc(h.Faults, func(f Fault) bool {
		return f.Site == site && f.Active(at) && slices.Contains(kinds, f.Kind)
	})
}

// NoRoute reports whether the direct path between two sites is cut at a time.
func (h History) NoRoute(a, b, at int) bool {
	return slices.ContainsFunc(h.Faults, func(f Fault) bool {
		between := (f.Site == a && f.Other == b) || (f.Site == b && f.Other == a)
		return f.Kind == NoRoute && between && f.Active(at)
	})
}

// The bounds of docs/nat.md, section "Recovery".
const (
	Bound       = 30 * time.Second
	LongerBound = 2 * time.Minute
	longOutage  = 3600 // seconds
)

// Pair is two sites that must carry packets within a bound.
type Pair struct {
	A, B  int
	Bound time.Duration
}

// Promised returns all pairs of sites that have a bound.
func (h History) Promised() (pairs []Pair) {
	for b := range h.Sites {
		for a := range b {
			if bound, ok := h.bound(a, b); ok {
				pairs = append(pairs, Pair{a, b, bound})
			}
		}
	}
	return pairs
}

// bound returns how soon after End two sites must carry packets in both directions. ok is false if nothing is promised,
// because neither site can reach the other site or a common relay at an address or name that it knows.
func (h History) bound(a, b int) (bound time.Duration, ok bool) {
	if h.reach(a, b) {
		bound = h.boundOf(a, b)
	}
	for relay, s := range h.Sites {
		if s.Relay && relay != a && relay != b && h.reach(a, relay) && h.reach(b, relay) {
			if relayed := h.boundOf(a, b, relay); bound == 0 || relayed < bound {
				bound = relayed
			}
		}
	}
	return bound, bound != 0
}

// boundOf returns the bound for a path through the given sites.
func (h History) boundOf(sites ...int) time.Duration {
	metered := slices.ContainsFunc(sites, func(site int) bool { return h.Sites[site].Metered })
	if metered || h.End() > longOutage {
		return LongerBound
	}
	return Bound
}

// reach reports whether two sites have a direct path after End that one of them knows.
func (h History) reach(a, b int) bool {
	end := h.End()
	if h.Has(a, end, Crash) || h.Has(b, end, Crash) || h.NoRoute(a, b, end) {
		return false
	}
	return h.accepts(a) || h.accepts(b) || (h.punches(a) && h.punches(b))
}

// accepts reports whether every peer can reach a site at an address or name that the peer knows.
func (h History) accepts(site int) bool {
	s := h.Sites[site]
	return s.Access == Public && (s.Named || !h.renumbered(site))
}

// punches reports whether a site is behind a NAT that still has the public endpoint that its peers know.
func (h History) punches(site int) bool {
	return h.Sites[site].Access == HomeNAT && !h.renumbered(site)
}

func (h History) renumbered(site int) bool {
	return slices.ContainsFunc(h.Faults, func(f Fault) bool { return f.Site == site && f.Kind == NewAddress })
}

// Smaller returns the histories that lack one fault or mishap.
func (h History) Smaller() (smaller []History) {
	for i := range h.Faults {
		s := h
		s.Faults = slices.Delete(slices.Clone(h.Faults), i, i+1)
		smaller = append(smaller, s)
	}
	for i := range h.Mishaps {
		s := h
		s.Mishaps = slices.Delete(slices.Clone(h.Mishaps), i, i+1)
		smaller = append(smaller, s)
	}
	return smaller
}

// String has a line for each site and each fault.
func (h History) String() string {
	var b strings.Builder
	for i, s := range h.Sites {
		fmt.Fprintf(&b, "site %d: %+v\n", i, s)
	}
	fmt.Fprintf(&b, "founder: site %d\n", h.Founder)
	for _, m := range h.Mishaps {
		fmt.Fprintf(&b, "first: %+v\n", m)
	}
	for _, f := range h.Faults {
		fmt.Fprintln(&b, f)
	}
	fmt.Fprintf(&b, "packets during the faults: %t\n", h.Busy)
	return b.String()
}

// String is one line.
func (f Fault) String() string {
	text := fmt.Sprintf("at %d s: %s at site %d", f.At, f.Kind, f.Site)
	if f.Kind == NoRoute {
		text += fmt.Sprintf(" to site %d", f.Other)
	}
	if f.Permanent {
		return text + ", permanent"
	}
	return text + fmt.Sprintf(", for %d s", f.For)
}
