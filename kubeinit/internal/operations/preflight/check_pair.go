package preflight

import (
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// checkNextHop checks the nextHop of a site, which is the address through which the site's nodes route to other sites.
// That address must lead to the active gateway. With a pair of gateways, keepalived moves the address between them (VRRP).
func (ck *checker) checkNextHop(s *inventory.Site) {
	if !s.NextHop.IsValid() {
		return
	}
	var (
		holder      []string // the gateways that have the address
		active      []string // the gateways that announce the address to the mesh, and are not on standby
		withoutVRRP []string // the gateways on which keepalived does not run
		used        bool     // another host of the site routes through the address
	)
	for _, h := range ck.inv.Hosts {
		f := ck.reports[h.Name].Facts
		switch {
		case h.Site != s.Name: // a host of another site
		case f == nil:
			used = true // the host's routes are unknown, so it may use the address
		case !slices.Contains(s.Gateways, h.Name) || f.Mesh == nil: // not a gateway with a running meshd
			used = used || slices.ContainsFunc(f.Routes, func(r facts.Route) bool { return r.Via == s.NextHop })
		default: // a gateway of the site
			if slices.ContainsFunc(f.Addresses, func(a facts.Address) bool { return a.Prefix.Addr() == s.NextHop }) {
				holder = append(holder, h.Name)
			}
			if contains(f.Mesh.Announced, s.NextHop) && !contains(f.Mesh.Standby, s.NextHop) {
				active = append(active, h.Name)
			}
			if !f.Keepalived {
				withoutVRRP = append(withoutVRRP, h.Name)
			}
		}
	}
	switch {
	case len(holder) == 0 && !used:
		ck.add(check.NextHop, SeverityError, slices.Clone(s.Gateways),
			fmt.Sprintf("no gateway of site %s has its nextHop %v, and no host there routes through that address", s.Name, s.NextHop),
			"correct nextHop in the inventory, or start keepalived on "+list(s.Gateways))
	case len(holder) == 0: // the address belongs to a router that is not a gateway with meshd
	case len(active) == 1 && !slices.Contains(holder, active[0]):
		ck.add(check.NextHop, SeverityError, active,
			fmt.Sprintf("%s is the active gateway of site %s, but %s has its nextHop %v, so the other sites drop the nodes' packets", active[0], s.Name, list(holder), s.NextHop),
			"on "+active[0]+": systemctl restart keepalived   # its track script must be meshd health --prefix")
	case len(withoutVRRP) > 0 && !slices.Contains(withoutVRRP, holder[0]):
		ck.add(check.StandbyWithoutVRRP, SeverityWarning, withoutVRRP,
			fmt.Sprintf("keepalived does not run on %s, so %v would not move there if %s failed", list(withoutVRRP), s.NextHop, holder[0]),
			"on "+list(withoutVRRP)+": systemctl enable --now keepalived")
	}
}
