package core

import (
	"net/netip"
	"slices"
)

// RouteStatus says how a prefix is reached.
type RouteStatus struct {
	Prefix  netip.Prefix `json:"prefix"`
	Site    string       `json:"site"`
	Gateway string       `json:"gateway"`
	Local   bool         `json:"local,omitempty"`   // announced by this gateway
	Standby []string     `json:"standby,omitempty"` // other gateways of the site that offer the prefix, best first
	// MappedFrom are the prefixes that a local route has in the LAN: see Config.Map.
	MappedFrom []netip.Prefix `json:"mappedFrom,omitempty"`
	// Carrier is the active gateway, to which other sites send packets for the prefix, as far as this gateway can
	// tell. In a redundant pair, the LAN's router address (VRRP) should follow the active gateway. See Mesh.Carrier.
	Carrier string `json:"carrier,omitempty"`
	Why     string `json:"why"`
}

// HostRoutedStatus is a prefix of another site that the host routes itself, such as through a tunnel in place.
type HostRoutedStatus struct {
	Prefix netip.Prefix `json:"prefix"`
	Site   string       `json:"site"`
}

// ConflictStatus names two overlapping grants of different sites.
type ConflictStatus struct {
	Prefix netip.Prefix `json:"prefix"`
	Winner string       `json:"winner"`
	Loser  string       `json:"loser"`
	Reason string       `json:"reason"`
}

// RefusedStatus names a route that another site announces and that is not
// installed here.
type RefusedStatus struct {
	Prefix  netip.Prefix `json:"prefix"`
	Gateway string       `json:"gateway"`
	Reason  string       `json:"reason"`
	Command string       `json:"command,omitempty"` // deletes the colliding static route of this host
	// Pushed says that the colliding route comes from DHCP or a router advertisement.
	Pushed bool `json:"pushed,omitempty"`
	// Filtered says that Config.Accept, Config.Imports or Config.Strict refuses the route, and that nothing collides.
	Filtered bool `json:"filtered,omitempty"`
	// ToImport says how to import a route that is Filtered.
	ToImport string `json:"toImport,omitempty"`
}

// addRoutes fills in the routes, conflicts and refusals of the last applied state. The routes are this gateway's own
// announcements, and the routes that it has chosen to other gateways.
func (m *Mesh) addRoutes(s *Status) {
	s.Routes = []RouteStatus{}
	for _, r := range s.Self.Routes {
		s.Routes = append(s.Routes, RouteStatus{
			Prefix:     r.Prefix,
			Site:       s.Self.Site,
			Gateway:    s.Self.Gateway,
			Local:      true,
			Why:        m.lans.Why(r.Prefix),
			MappedFrom: mappedFrom(m.cfg.Map, r.Prefix),
		})
	}
	desired := m.reconciler.Desired()
	facts := m.host.Facts()
	for _, r := range desired.Routes {
		// The kernel may prefer a routing daemon's route for the same prefix. The mesh route is then only a backup.
		if own, preferred := facts.Preferred(r.Prefix); preferred {
			r.Why = "backup: this host prefers " + own.String()
		}
		s.Routes = append(s.Routes, RouteStatus{
			Prefix:  r.Prefix,
			Site:    r.Site,
			Gateway: r.Name,
			Standby: r.Standby,
			Why:     r.Why,
		})
	}
	slices.SortFunc(s.Routes, func(a, b RouteStatus) int { return a.Prefix.Compare(b.Prefix) })
	for site, p := range m.reconciler.HostRouted() {
		s.HostRouted = append(s.HostRouted, HostRoutedStatus{Prefix: p, Site: site})
	}
	slices.SortFunc(s.HostRouted, func(a, b HostRoutedStatus) int { return a.Prefix.Compare(b.Prefix) })
	s.HostRouted = slices.Compact(s.HostRouted)
	s.Pools = slices.Clone(desired.Pools)
	s.Unreachable = append(s.Unreachable, m.reconciler.Unreachable()...)
	for _, c := range desired.Conflicts {
		s.Conflicts = append(s.Conflicts, ConflictStatus{
			Prefix: c.Prefix,
			Winner: c.Winner,
			Loser:  c.Loser,
			Reason: c.Reason,
		})
	}
	for _, r := range desired.Refused {
		refused := RefusedStatus{Prefix: r.Prefix, Gateway: r.Name, Reason: r.Reason, Filtered: r.ToImport != "", ToImport: r.ToImport}
		// The status offers to delete a colliding route, except the route of a HostTunnel, which the gateway would add again.
		hostRoute, collides := facts.Collision(r.Prefix)
		if collides && hostRoute.Prefix == r.Prefix && !m.reconciler.Site().IsTunnelRoute(hostRoute.Interface, r.Prefix) {
			refused.Command = hostRoute.DeleteCommand()
			refused.Pushed = hostRoute.IsPushed()
		}
		s.Refused = append(s.Refused, refused)
	}
}
