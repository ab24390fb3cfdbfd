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

// internet stands in the ACL for the sources that the exit may send from. No site has such a name.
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

// hostRouted returns site.Model.HostRouted.
func (c *Reconciler) hostRouted() (prefixes []netip.Prefix) {
	if len(c.cfg.ExitNodes) == 0 {
		return nil
	}
	for _, r := range c.cfg.Host.Facts().PublicRoutes() {
		prefixes = append(prefixes, r.Prefix)
	}
	return cidr.Normalize(prefixes)
}

// hostNetworks returns site.Model.HostNetworks.
func (c *Reconciler) hostNetworks() []netip.Prefix {
	if len(c.cfg.ExitNodes) == 0 && !c.cfg.OfferExit {
		return nil
	}
	return cidr.Normalize(c.cfg.Host.Facts().Networks())
}

// exitSite takes a name alone for a site of this gateway's organisation, so that no other organisation attracts the
// traffic with a site of that name.
func (c *Reconciler) exitSite(text string) site.ID {
	org, name, qualified := strings.Cut(text, "/")
	switch {
	case !qualified:
		org, name = c.cfg.Self.Chain().Delegation.Organisation, org
	case org == c.cfg.Self.Root.Genesis.Name:
		org = ""
	}
	return site.ID{Organisation: org, Name: name}
}

// offeredExit returns the families for which this gateway is an exit now: those that have a default route.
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

// Filter returns what this gateway enforces with an ACL. From its exit it admits only replies. An exit closes the
// networks of its host that are not granted. It cannot know which ports of its public addresses an upstream firewall
// closes, so it opens only the forwarded ports, and what a rule allows for exactly such an address.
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
		rules := slices.DeleteFunc(slices.Clone(acl), func(r policy.Rule) bool { return !r.Allow || !slices.Contains(public, r.To.Prefix) })
		for _, p := range public {
			rules = append(rules, policy.Rule{To: policy.Who{Prefix: p}, Text: RuleExitAddress})
		}
		filter.Public = new(policy.At(self, rules, senders))
		filter.Public.Within = withoutHostTunnels(filter.Public.Within, m)
	}
	return filter
}

// ForwardsPort is that of router.Host. Filter.Public does not apply to such a connection.
func (c *Reconciler) ForwardsPort(flow policy.Flow) (bool, error) {
	return c.cfg.Host.ForwardsPort(flow)
}

// closedAtExit returns the networks and the public addresses of an exit's host that are not granted. The addresses
// include that of a NAT in front of the host, and the networks do not contain the addresses.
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
			if addr := a.Prefix.Addr(); !i.Ours && !addr.IsLoopback() && (addr.Is4() || addr.IsGlobalUnicast()) {
				add(a.Prefix)
			}
		}
	}
	for _, e := range c.cfg.Discovery.Endpoints() {
		add(cidr.Host(e.Addr()))
	}
	open := slices.Clone(m.Self.Granted)
	for _, e := range m.Map {
		open = append(open, e.LAN) // package fw closes it
	}
	for _, a := range m.Attachments {
		for _, addr := range slices.Concat(a.Local, a.Peers) {
			open = append(open, cidr.Host(addr))
		}
	}
	if m.Compatibility.ExitAddressesClosed {
		public = nil
	}
	public = cidr.Without(cidr.Sorted(public), open)
	return cidr.Difference(cidr.Normalize(networks), slices.Concat(open, public)), public
}

func (c *Reconciler) exitCapabilities(offered site.Exit) record.Capabilities {
	if len(c.cfg.ExitNodes) > 0 {
		return record.HasExitNode
	}
	if offered != 0 {
		offered &^= c.cfg.Host.BlockedExit()
	}
	return record.Capabilities(offered)
}

// publishExit has the record state what this gateway offers, and warns if offerExit or exitNode does not work.
func (c *Reconciler) publishExit(m *site.Model, had, exit engine.Exit) {
	c.cfg.Publisher.SetExit(c.exitCapabilities(m.Self.Exit))
	if exit.Name != had.Name {
		c.cfg.Report.Log.Info("exit changed", "site", c.ActiveExitNode(), "peer", exit.Name)
	}
	var found []finding.Finding
	warn := func(cause, fix string) { found = append(found, finding.Finding{Cause: cause, Fix: fix}) }
	switch {
	case c.cfg.OfferExit && !c.cfg.Self.Certificate().Exit:
		warn("offerExit has no effect, because no issuer has permitted this gateway to be an exit", fmt.Sprintf("on an issuer: meshd grants add %s --exit", m.Self.Name))
	case c.cfg.OfferExit && len(c.cfg.Host.Facts().Uplinks()) == 0:
		warn("offerExit has no effect, because this host has no default route", "restore the default route")
	case exit.Available && exit.Families != site.IPv4|site.IPv6:
		missing := exit.Families ^ (site.IPv4 | site.IPv6)
		warn(fmt.Sprintf("the %v internet is unreachable through the exit node %s: its gateway %s has no %[1]v default route, or a firewall that blocks %[1]v", missing, c.ActiveExitNode(), exit.Name),
			"give "+exit.Name+" that default route, or choose another exit node")
		found[0].Note = missing == site.IPv6 && !slices.ContainsFunc(m.Self.Granted, func(p netip.Prefix) bool { return missing.Has(p) && site.IsInternet(p.Addr()) })
	}
	if len(c.cfg.ExitNodes) > 0 && c.cfg.Host.Managed() && m.Self.Standalone && len(m.Self.Attached) == 0 {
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
	c.cfg.Report.Set("exit", append(c.ExitFaults(), found...)...)
	c.cfg.Report.Set("gateways differ", c.differences(m)...)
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

func (c *Reconciler) exitFix(name string, fault engine.ExitFault) string {
	switch fault.Cause {
	case engine.ExitUnknown, engine.ExitOwnSite:
		return "correct exitNode: meshd status lists the other sites, and a site of another organisation is ORGANISATION/SITE"
	case engine.ExitDown:
		return "check that meshd runs on " + fault.Gateway + ", and that its uplink works"
	case engine.ExitYields:
		return "see meshd status on " + fault.Gateway
	}
	for _, r := range c.cfg.Registry.Members() {
		if certificate := r.Chain.Certificate; certificate.Exit && site.Of(r.Chain) == c.exitSite(name) {
			return certificate.Gateway + " is permitted to be an exit, and needs offerExit: true and a default route; its firewall must forward to the uplink (see meshd status there)"
		}
	}
	return fmt.Sprintf("on an issuer: meshd grants add %s --exit; that gateway also needs offerExit: true", fault.Gateway)
}

// differences warns of the gateways of this LAN with which a failover would change the internet access or the domains.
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
		if boundary := c.cfg.Registry.Policy().Boundary; boundary == nil || !boundary.Deny || (local|r.Capabilities)&record.HasLocalRules != 0 {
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
