package reconcile

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// internet is the site name that the ACL uses for the internet addresses from which the exit node may send.
// No real site can have this name.
const internet = "/internet"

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

// hostRouted returns site.Model.HostRouted: the parts of the internet for which a route of the host wins over the exit node.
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

// The texts of the rules that an exit adds to the ACL. Peers read them in verdicts.
const (
	RuleExitNetworks = "offerExit: the exit's own networks are not the internet"
	RuleExitAddress  = "offerExit: the exit's public address is open only at forwarded ports that are known to admit every source"
)

// Filter returns the filter that this gateway enforces for an ACL. It adds built-in rules:
//
//   - A gateway that uses an exit node admits only replies from the internet.
//   - An exit denies access to the networks of its host that are not granted.
//   - An exit denies access to its public addresses, because it cannot know which ports an upstream firewall closes.
//     Only the forwarded ports stay open, and what a rule of the ACL allows for exactly such an address.
func (c *Reconciler) Filter(acl []policy.Rule, senders []policy.Member) policy.Filter {
	m := c.Site()
	self := c.cfg.Registry.PolicyMember(m.Self)
	var builtIn []policy.Rule
	if len(m.ExitNodes) > 0 {
		builtIn = append(builtIn, policy.Rule{From: policy.Who{Site: internet}, Text: "exitNode: the internet may only send replies"})
	}
	networks, public := c.closedAtExit(m)
	for _, p := range networks {
		builtIn = append(builtIn, policy.Rule{To: policy.Who{Prefix: p}, Text: RuleExitNetworks})
	}
	filter := policy.At(self, slices.Concat(builtIn, acl), senders)
	filter.Within = withoutHostTunnels(filter.Within, m)
	if len(public) > 0 {
		allowsPublicAddress := func(r policy.Rule) bool { return r.Allow && slices.Contains(public, r.To.Prefix) }
		rules := slices.DeleteFunc(slices.Clone(acl), func(r policy.Rule) bool { return !allowsPublicAddress(r) })
		for _, p := range public {
			rules = append(rules, policy.Rule{To: policy.Who{Prefix: p}, Text: RuleExitAddress})
		}
		filter.Public = new(policy.At(self, rules, senders))
		filter.Public.Within = withoutHostTunnels(filter.Public.Within, m)
	}
	return filter
}

// ForwardsPort reports whether the host forwards the destination port of a connection for the whole internet.
// Filter.Public does not apply to such a connection.
func (c *Reconciler) ForwardsPort(flow policy.Flow) (bool, error) {
	return c.cfg.Host.ForwardsPort(flow)
}

// closedAtExit returns the networks and the public addresses of an exit's host that are not granted, and that Filter
// therefore closes. public includes the address of a NAT in front of the host. networks and public do not overlap.
func (c *Reconciler) closedAtExit(m *site.Model) (networks, public []netip.Prefix) {
	if m.Self.Exit == 0 {
		return nil, nil
	}
	add := func(p netip.Prefix) {
		networks = append(networks, p.Masked())
		if site.IsInternet(p.Addr()) {
			public = append(public, cidr.Host(p.Addr()))
		}
	}
	for _, i := range c.cfg.Host.Facts().Interfaces {
		for _, a := range i.Addresses {
			addr := a.Prefix.Addr()
			isIPv4OrGlobal := addr.Is4() || addr.IsGlobalUnicast()
			if !i.Ours && !addr.IsLoopback() && isIPv4OrGlobal {
				add(a.Prefix)
			}
		}
	}
	for _, e := range c.cfg.Discovery.Endpoints() {
		add(cidr.Host(e.Addr()))
	}
	open := slices.Clone(m.Self.Granted)
	for _, e := range m.Map {
		open = append(open, e.LAN) // package fw closes the LAN side of a mapping
	}
	for _, a := range m.Attachments {
		for _, addr := range slices.Concat(a.Local, a.Peers) {
			open = append(open, cidr.Host(addr))
		}
	}
	if m.Compatibility.ExitAddressesClosed { // the addresses then stay in networks, which has no exception for forwarded ports
		public = nil
	}
	public = cidr.Without(cidr.Sorted(public), open)
	return cidr.Difference(cidr.Normalize(networks), slices.Concat(open, public)), public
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
	return record.Capabilities(offered)
}

// publishExit puts this gateway's exit offer into its record, logs a change of the exit node, and updates the warnings.
func (c *Reconciler) publishExit(m *site.Model, had, exit engine.Exit) {
	c.cfg.Publisher.SetExit(c.exitCapabilities(m.Self.Exit))
	if exit.Name != had.Name {
		c.cfg.Report.Log.Info("exit changed", "site", c.ActiveExitNode(), "peer", exit.Name)
	}
	found := c.exitWarnings(m, exit)
	c.cfg.Report.Set("exit", append(c.ExitFaults(), found...)...)
	c.cfg.Report.Set("gateways differ", c.differences(m)...)
}

// exitWarnings returns a finding for each of the settings offerExit, exitNode and exitNetworks that does not fully work.
func (c *Reconciler) exitWarnings(m *site.Model, exit engine.Exit) (found []finding.Finding) {
	warn := func(cause, fix string) { found = append(found, finding.Finding{Cause: cause, Fix: fix}) }
	switch {
	case c.cfg.OfferExit && !c.cfg.Self.Certificate().Exit:
		warn("offerExit has no effect, because no issuer has permitted this gateway to be an exit",
			fmt.Sprintf("on an issuer: meshd grants add %s --exit", m.Self.Name))
	case c.cfg.OfferExit && len(c.cfg.Host.Facts().Uplinks()) == 0:
		warn("offerExit has no effect, because this host has no default route", "restore the default route")
	case exit.Available && exit.Families != site.IPv4|site.IPv6:
		missing := exit.Families ^ (site.IPv4 | site.IPv6)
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
	granted := m.Map.Within(m.Self.Granted...).OnHost(m.Self.Granted)
	for _, p := range m.ExitNetworks {
		if !slices.ContainsFunc(granted, p.Overlaps) {
			warn(fmt.Sprintf("%v of exitNetworks does not reach the internet, because that network is not granted to this gateway", p),
				fmt.Sprintf("name a mapped LAN by its own addresses; else, on an issuer: meshd grants add %s %v", m.Self.Name, p))
		}
	}
	return found
}

// ExitFaults describes the sites of Config.ExitNodes that do not work, other than the site in use.
func (c *Reconciler) ExitFaults() (found []finding.Finding) {
	exit := c.Desired().Exit
	for _, fault := range exit.Faults {
		i := fault.Entry
		if exit.Available && i == exit.Choice {
			continue
		}
		f := finding.Finding{
			Check: "exit",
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

// differences returns a warning for each setting in which a live redundant gateway of the site differs from this gateway.
// A failover would then change the internet access, the local ACL or the domains.
func (c *Reconciler) differences(m *site.Model) (found []finding.Finding) {
	for _, other := range m.Redundant() {
		r, ok := c.cfg.Registry.Get(other.ID)
		if !ok || !other.Alive {
			continue
		}
		differ := func(what string, here, there any, fix string) {
			if fmt.Sprint(here) != fmt.Sprint(there) {
				found = append(found, finding.Finding{
					Cause: fmt.Sprintf("the gateways of this site differ in %s, which shows at a failover: %v here, and %v at %s", what, here, there, other.Name), Fix: fix,
				})
			}
		}
		set := map[bool]string{true: "set", false: "not set"}
		differ("exitNode", set[len(c.cfg.ExitNodes) > 0], set[r.Capabilities&record.HasExitNode != 0], "set the same exitNode on both gateways")
		local := c.cfg.Registry.LocalPolicyCapabilities()
		boundary := c.cfg.Registry.Policy().Boundary
		boundaryDenies := boundary != nil && boundary.Deny
		eitherHasLocalRules := (local|r.Capabilities)&record.HasLocalRules != 0
		if !boundaryDenies || eitherHasLocalRules {
			compared := record.HasLocalACL
			if r.Capabilities&record.FollowsDocument != 0 {
				compared |= record.Strict | record.HasLocalRules
			}
			differ("strict or acl", describeLocalPolicy(local&compared), describeLocalPolicy(r.Capabilities&compared),
				"set the same strict and acl on both gateways, or move them into the organisation's file (meshd export)")
		}
		differ("what they offer as an exit", m.Self.Exit, other.Exit, "give both gateways offerExit: true, meshd grants add GATEWAY --exit and the same default routes and firewall rules")
		differ("their granted domains", c.cfg.Self.Certificate().Domains, r.Chain.Certificate.Domains, "on an issuer: meshd grants add GATEWAY --domain NAME")
	}
	return found
}

// describeLocalPolicy says which of the settings strict and acl a gateway has, according to its capabilities.
func describeLocalPolicy(c record.Capabilities) string {
	switch c {
	case 0:
		return "not set"
	case record.HasLocalACL | record.Strict:
		return "only strict"
	case record.HasLocalACL | record.HasLocalRules:
		return "only acl"
	}
	return "set"
}
