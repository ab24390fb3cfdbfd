package preflight

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
)

// checkForwarding reports the firewall chains that drop forwarded packets by default, and that lack rules to accept the packets
// of pods and of other sites.
func (k *hostChecker) checkForwarding() {
	for _, c := range k.facts.ForwardDrops {
		var rules []firewall.Rule
		for _, prefix := range k.forwardedRanges() {
			const asSource, asDestination = true, false
			if !c.Filters(prefix.Addr()) {
				continue
			}
			if !k.accepts(c, prefix, asSource) {
				rules = append(rules, firewall.Rule{Forward: true, From: []netip.Prefix{prefix}})
			}
			if !k.accepts(c, prefix, asDestination) {
				rules = append(rules, firewall.Rule{Forward: true, To: []netip.Prefix{prefix}})
			}
		}
		if len(rules) > 0 {
			k.addf(check.FirewallForwardDrop, SeverityError, firewall.AcceptIn(k.facts, c, rules),
				"drops forwarded packets: chain %s of table %s %s drops or rejects by default",
				cmp.Or(c.Chain, "?"), c.Family, cmp.Or(c.Table, "?"))
		}
	}
}

// checkFirewalls names ufw or firewalld on the hosts where other findings show blocked traffic.
func (ck *checker) checkFirewalls() {
	blocking := []check.Check{
		check.FirewallForwardDrop, check.PathMissing, check.PortFiltered, check.PortRefused,
		check.PortUnreachable, check.ProbeFiltered, check.MeshPortClosed,
	}
	blocked := map[string]bool{}
	for _, f := range ck.findings {
		if slices.Contains(blocking, f.ID) {
			for _, name := range f.Hosts {
				blocked[name] = true
			}
		}
	}
	for _, program := range []string{"firewalld", "ufw"} {
		var hosts []string
		for _, h := range ck.inv.Hosts {
			if f := ck.reports[h.Name].Facts; blocked[h.Name] && f != nil && slices.Contains(f.Firewalls, program) {
				hosts = append(hosts, h.Name)
			}
		}
		if len(hosts) > 0 {
			ck.add(check.FirewallActive, SeverityWarning, hosts,
				fmt.Sprintf("%s is active on %s, where traffic of the cluster is blocked", program, list(hosts)),
				"kubeinit check -f FILE --firewall "+program+"   # prints all commands for each host; run them there")
		}
	}
}

// forwardedRanges returns the ranges that the host has to forward: the pod ranges and, on a gateway, the prefixes of its site.
func (k *hostChecker) forwardedRanges() []netip.Prefix {
	ranges := firewall.PodRanges(k.inv)
	if s := k.inv.Site(k.host.Site); s != nil && k.host.Is(inventory.Gateway) {
		ranges = append(ranges, s.Prefixes...)
	}
	return ranges
}

// accepts reports whether a chain has a single rule that accepts the whole prefix: as the source address if source is set, and
// otherwise as the destination. It does not detect several rules that cover the prefix only together.
func (k *hostChecker) accepts(c facts.Chain, prefix netip.Prefix, source bool) bool {
	return slices.ContainsFunc(k.facts.ForwardAccepts, func(a facts.ForwardAccept) bool {
		return a.Chain == c && a.Source == source && a.Prefix.Bits() <= prefix.Bits() && a.Prefix.Contains(prefix.Addr())
	})
}
