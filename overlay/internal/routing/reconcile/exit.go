package reconcile

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// internet stands in the ACL for the sources that the exit may send from. No site has such a name.
const internet = "/internet"

// exitNode returns the site of Config.ExitNode. A name alone is a site of this gateway's organisation, so that no other
// organisation attracts the traffic with a site of that name.
func (c *Reconciler) exitNode() site.ID {
	org, name, qualified := strings.Cut(c.cfg.ExitNode, "/")
	switch {
	case org == "":
		return site.ID{}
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

// exitRules precede the ACL. From the exit of this gateway they admit only replies. At an exit they close the networks
// and addresses of the host that are not granted, and the public address of a NAT in front of the host.
func (c *Reconciler) exitRules(m *site.Model) (rules []policy.Rule) {
	if m.ExitNode != (site.ID{}) {
		return []policy.Rule{{From: policy.Who{Site: internet}, Text: "exitNode: the internet may only send replies"}}
	}
	if m.Self.Exit == 0 {
		return nil
	}
	var own []netip.Prefix
	for _, i := range c.cfg.Host.Facts().Interfaces {
		for _, a := range i.Addresses {
			if addr := a.Prefix.Addr(); !i.Ours && !addr.IsLoopback() && (addr.Is4() || addr.IsGlobalUnicast()) {
				own = append(own, a.Prefix.Masked())
			}
		}
	}
	for _, e := range c.cfg.Discovery.Endpoints() {
		own = append(own, cidr.Host(e.Addr()))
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
	for _, p := range cidr.Difference(cidr.Normalize(own), open) {
		rules = append(rules, policy.Rule{To: policy.Who{Prefix: p}, Text: "offerExit: the exit's own networks are not the internet"})
	}
	return rules
}

func (c *Reconciler) exitCapabilities(offered site.Exit) record.Capabilities {
	if c.cfg.ExitNode != "" {
		return record.HasExitNode
	}
	return record.Capabilities(offered)
}

// publishExit has the record state what this gateway offers, and warns if offerExit or exitNode does not work.
func (c *Reconciler) publishExit(m *site.Model, had, exit engine.Exit) {
	c.cfg.Publisher.SetExit(c.exitCapabilities(m.Self.Exit))
	if exit.Name != had.Name {
		c.cfg.Report.Log.Info("exit changed", "site", m.ExitNode.Name, "peer", exit.Name)
	}
	var found []finding.Finding
	warn := func(cause, fix string) { found = append(found, finding.Finding{Cause: cause, Fix: fix}) }
	switch {
	case c.cfg.OfferExit && !c.cfg.Self.Certificate().Exit:
		warn("offerExit has no effect, because no issuer has permitted this gateway to be an exit", fmt.Sprintf("on an issuer: meshd grants add %s --exit", m.Self.Name))
	case c.cfg.OfferExit && len(c.cfg.Host.Facts().Uplinks()) == 0:
		warn("offerExit has no effect, because this host has no default route", "restore the default route in the main table")
	case exit.Trouble != "":
		warn(fmt.Sprintf("the internet is unreachable through the exit node %s: %s", c.cfg.ExitNode, exit.Trouble),
			"that site needs a running gateway with offerExit: true and meshd grants add GATEWAY --exit; or remove exitNode here")
		found[0].Note = time.Since(c.started) < adoptionTime // the first probes are under way
	case c.cfg.ExitNode != "" && exit.Families != site.IPv4|site.IPv6:
		missing := exit.Families ^ (site.IPv4 | site.IPv6)
		warn(fmt.Sprintf("the %v internet is unreachable through the exit node %s: its gateway %s has no %[1]v default route", missing, c.cfg.ExitNode, exit.Name),
			"give "+exit.Name+" that default route, or choose another exit node")
		found[0].Note = missing == site.IPv6 && !slices.ContainsFunc(m.Self.Granted, func(p netip.Prefix) bool { return missing.Has(p) && site.IsInternet(p.Addr()) })
	}
	if c.cfg.ExitNode != "" && c.cfg.Host.Managed() && m.Self.Standalone && len(m.Self.Attached) == 0 {
		warn("exitNode has no effect, because this member has no LAN, and the programs of this host use its uplink",
			"use device: netstack with proxy, or connect this host as a WireGuard peer (docs/exit-nodes.md)")
	}
	c.cfg.Report.Set("exit", found...)
	c.cfg.Report.Set("gateways differ", c.differences(m)...)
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
		differ("exitNode", set[c.cfg.ExitNode != ""], set[r.Capabilities&record.HasExitNode != 0], "set the same exitNode on both gateways")
		differ("what they offer as an exit", m.Self.Exit, other.Exit, "give both gateways offerExit: true, meshd grants add GATEWAY --exit and the same default routes")
		differ("their granted domains", c.cfg.Self.Certificate().Domains, r.Chain.Certificate.Domains, "on an issuer: meshd grants add GATEWAY --domain NAME")
	}
	return found
}
