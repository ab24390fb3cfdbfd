package diagnose

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
)

// checkFirewallRule names a rule about particular addresses or ports, which router.CheckFirewall does not evaluate.
const checkFirewallRule = "firewall-rule"

// firewallRules returns the rules of this host's other firewalls that drop a forwarded flow.
func (s *Service) firewallRules(flow fw.Flow) (found []finding.Finding) {
	chains, err := s.cfg.Network.Drops(s.cfg.Interface, flow)
	if err != nil {
		s.cfg.Report.Log.Debug("cannot read foreign firewalls", "err", err)
	}
	for _, c := range chains {
		found = append(found, finding.Finding{
			Check: checkFirewallRule,
			Cause: fmt.Sprintf("a firewall of this host does not forward %s: %s %s %s: %s drops them", describe(flow.From, flow.To, flow.Port), c.Family, c.Table, c.Chain, c.Why),
			Fix:   "if they should pass, accept them before that, also in the firewall's saved rules",
		})
	}
	return found
}

// rulesIntoLAN is firewallRules for a flow from the mesh to a host, to which this gateway has route r.
func (s *Service) rulesIntoLAN(from, to netip.Addr, port uint16, r hostnet.HostRoute) []finding.Finding {
	if to == r.Source || s.interfaceWith(to) != "" { // packets for this host are not forwarded
		return nil
	}
	return s.firewallRules(fw.Flow{In: s.cfg.Interface, Out: r.Interface, From: from, To: to, Port: port})
}

// interfaceWith returns the interface of this host that has an address, or "".
func (s *Service) interfaceWith(addr netip.Addr) string {
	for _, i := range s.cfg.Host.Facts().Interfaces {
		if slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool { return a.Prefix.Addr() == s.cfg.Map.ToLAN(addr) }) {
			return i.Name
		}
	}
	return ""
}

// describe names the packets of a flow. from may be the zero value.
func describe(from, to netip.Addr, port uint16) string {
	what := "pings"
	if port != 0 {
		what = fmt.Sprintf("packets for TCP port %d", port)
	}
	if from.IsValid() {
		what += " from " + from.String()
	}
	return what + " to " + to.String()
}
