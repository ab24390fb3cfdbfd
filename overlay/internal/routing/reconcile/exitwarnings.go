package reconcile

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// exitWarnings returns a finding for each of the settings offerExit, exitNode and exitNetworks that does not fully work.
func (c *Reconciler) exitWarnings(m *site.Model, exit engine.Exit) (found []finding.Finding) {
	warn := func(cause, fix string) { found = append(found, finding.Finding{Cause: cause, Fix: fix}) }
	switch {
	case c.cfg.OfferExit && !c.cfg.Self.Certificate().Exit:
		warn("offerExit has no effect, because no issuer has permitted this gateway to be an exit",
			fmt.Sprintf("on an issuer: meshd grants add %s --exit", m.Self.Name))
	case c.cfg.OfferExit && len(c.cfg.Host.Facts().Uplinks()) == 0:
		warn("offerExit has no effect, because this host has no default route", "restore the default route")
	case exit.Available && exit.Families != site.IPv4|site.IPv6: // the exit node works, but not for both families
		missing := exit.Families ^ (site.IPv4 | site.IPv6) // the family that the exit node does not offer
		warn(fmt.Sprintf("the %v internet is unreachable through the exit node %s: its gateway %s has no %[1]v default route, or a firewall that blocks %[1]v", missing, c.ActiveExitNode(), exit.Name),
			"give "+exit.Name+" that default route, or choose another exit node")
		// Missing IPv6 is only a note if this gateway is granted no public IPv6 prefix.
		isPublicInFamily := func(p netip.Prefix) bool { return missing.Has(p) && site.IsInternet(p.Addr()) }
		found[0].Note = missing == site.IPv6 && !slices.ContainsFunc(m.Self.Granted, isPublicInFamily)
	}
	hasNoLAN := m.Self.Standalone && len(m.Self.Attached) == 0
	if len(c.cfg.ExitNodes) > 0 && c.cfg.Host.Managed() && hasNoLAN {
		warn("exitNode has no effect, because this member has no LAN, and the programs of this host use its uplink",
			"use device: netstack with proxy, or connect this host as a WireGuard peer (docs/exit-nodes.md)")
	}
	// exitNetworks names a LAN by its real addresses, whereas a mapped LAN is granted by its addresses in the mesh.
	// So the grants are translated before the comparison.
	grantedMappings := m.Map.Within(m.Self.Granted...)
	granted := grantedMappings.Behind(m.Self.Granted)
	for _, p := range m.ExitNetworks {
		if !slices.ContainsFunc(granted, p.Overlaps) {
			warn(fmt.Sprintf("%v of exitNetworks does not reach the internet, because that network is not granted to this gateway", p),
				fmt.Sprintf("name a mapped LAN by its own addresses; else, on an issuer: meshd grants add %s %v", m.Self.Name, p))
		}
	}
	return found
}

// ExitFaults describes the sites of Config.ExitNodes that do not work, other than the site in use. The findings are only
// notes while another site works, or while the gateway starts.
func (c *Reconciler) ExitFaults() (found []finding.Finding) {
	exit := c.Desired().Exit
	for _, fault := range exit.Faults {
		i := fault.Entry
		if exit.Available && i == exit.Choice {
			continue
		}
		f := finding.Finding{
			Check: check.Exit,
			Cause: fmt.Sprintf("the internet is unreachable through the exit node %s: %v", c.cfg.ExitNodes[i], fault),
			Fix:   c.exitFix(c.cfg.ExitNodes[i], fault),
			Note:  exit.Available || time.Since(c.started) < adoptionTime, // at the start, the first probes are under way
		}
		if exit.Available {
			f.Cause += "; " + c.cfg.ExitNodes[exit.Choice] + " is in use"
		} else {
			f.Fix += "; to use the local uplink instead, remove exitNode here and restart meshd"
		}
		found = append(found, f)
	}
	return found
}

// exitFix returns the advice for the fault of the entry name in Config.ExitNodes.
func (c *Reconciler) exitFix(name string, fault engine.ExitFault) string {
	switch fault.Cause {
	case engine.ExitUnknown, engine.ExitOwnSite:
		return "correct exitNode: meshd status lists the other sites, and a site of another organisation is ORGANISATION/SITE"
	case engine.ExitDown:
		return "check that meshd runs on " + fault.Gateway + ", and that its uplink works"
	case engine.ExitYields:
		return "see meshd status on " + fault.Gateway
	}
	// The site offers no exit. The fix depends on whether one of its gateways has the permission already.
	for _, r := range c.cfg.Registry.Members() {
		if certificate := r.Chain.Certificate; certificate.Exit && site.Of(r.Chain) == c.exitSite(name) {
			return certificate.Gateway + " is permitted to be an exit, and needs offerExit: true and a default route; its firewall must forward to the uplink (see meshd status there)"
		}
	}
	return fmt.Sprintf("on an issuer: meshd grants add %s --exit; that gateway also needs offerExit: true", fault.Gateway)
}
