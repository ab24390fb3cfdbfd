package reconcile

import (
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// A gateway can either use an exit or be an exit. A gateway with Config.ExitNodes sends the internet traffic of its LANs to
// the first of those sites that works; package engine makes that choice. A gateway with Config.OfferExit says in its
// record for which address families it forwards to the internet.

// exitNodes returns the sites of Config.ExitNodes.
func (c *Reconciler) exitNodes() (sites []site.ID) {
	for _, name := range c.cfg.ExitNodes {
		sites = append(sites, c.exitSite(name))
	}
	return sites
}

// ActiveExitNode returns the entry of Config.ExitNodes that is in use, or else the first entry, or "" without entries.
func (c *Reconciler) ActiveExitNode() string {
	if len(c.cfg.ExitNodes) == 0 {
		return ""
	}
	return c.cfg.ExitNodes[c.Desired().Exit.Choice]
}

// hostRouted returns site.Model.HostRouted: the parts of the internet for which a route of the host wins over the exit node,
// such as a route over a leased line.
func (c *Reconciler) hostRouted() (prefixes []netip.Prefix) {
	if len(c.cfg.ExitNodes) == 0 {
		return nil
	}
	for _, r := range c.cfg.Host.Facts().PublicRoutes() {
		prefixes = append(prefixes, r.Prefix)
	}
	return cidr.Normalize(prefixes)
}

// hostNetworks returns site.Model.HostNetworks: the networks that the host reaches without the mesh and without a default
// route. Only a gateway that uses or offers an exit needs them.
func (c *Reconciler) hostNetworks() []netip.Prefix {
	if len(c.cfg.ExitNodes) == 0 && !c.cfg.OfferExit {
		return nil
	}
	return cidr.Normalize(c.cfg.Host.Facts().Networks())
}

// exitSite parses an entry of Config.ExitNodes, which is SITE or ORGANISATION/SITE. SITE alone means a site of this
// gateway's organisation, so that no other organisation can attract the traffic with a site of the same name.
func (c *Reconciler) exitSite(text string) site.ID {
	org, name, qualified := strings.Cut(text, "/")
	switch {
	case !qualified:
		org = c.cfg.Self.Chain().Delegation.Organisation
		name = text
	case org == c.cfg.Self.Root.Genesis.Name: // in a site.ID, the founding organisation has the empty name
		org = ""
	}
	return site.ID{Organisation: org, Name: name}
}

// offeredExit returns the address families for which this gateway is an exit now. The gateway needs offerExit, the
// permission in its certificate, and a default route of the family.
func (c *Reconciler) offeredExit() (families site.Exit) {
	if c.cfg.OfferExit && c.cfg.Self.Certificate().Exit {
		for _, r := range c.cfg.Host.Facts().Uplinks() {
			families |= site.ExitFor(r.Prefix)
		}
	}
	return families
}

// exitCapabilities returns what this gateway's record says about exits: either that the gateway uses an exit node, or the
// offered families that the host's firewall does not block.
func (c *Reconciler) exitCapabilities(offered site.Exit) record.Capabilities {
	if len(c.cfg.ExitNodes) > 0 {
		return record.HasExitNode
	}
	if offered != 0 {
		offered &^= c.cfg.Host.BlockedExit()
	}
	return record.Capabilities(offered) // the bits of a site.Exit are those of record.ExitsIPv4 and record.ExitsIPv6
}

// publishExit puts this gateway's exit offer into its record, logs a change of the exit node, and updates the warnings.
func (c *Reconciler) publishExit(m *site.Model, had, exit engine.Exit) {
	c.cfg.Publisher.SetExit(c.exitCapabilities(m.Self.Exit))
	if exit.Name != had.Name {
		c.cfg.Report.Log.Info("exit changed", "site", c.ActiveExitNode(), "peer", exit.Name)
	}
	found := c.exitWarnings(m, exit)
	c.cfg.Report.Set(check.Exit, append(c.ExitFaults(), found...)...)
}
