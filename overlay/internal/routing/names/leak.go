package names

import (
	"context"
	"fmt"
	"net/netip"
	"sync/atomic"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
)

// leakProbe detects a DNS leak. With an exit node, a DNS server on this host, such as dnsmasq, must forward the names of
// the internet to this gateway. The probe is a query for a random name of the internet, which this gateway sends to that
// server. If the server has an answer although the query has not arrived at this gateway, the server bypasses the exit node.
type leakProbe struct {
	name    string
	arrived atomic.Bool
}

// receiveLeakProbe reports whether a name is that of the current probe, and notes the arrival.
func (s *Service) receiveLeakProbe(name string) bool {
	probe := s.leakProbe.Load()
	if probe == nil || probe.name != name {
		return false
	}
	probe.arrived.Store(true)
	return true
}

// leakTargets returns the addresses at which the LANs of a gateway with an exit node reach a DNS server of this host.
func (s *Service) leakTargets() (servers []netip.AddrPort) {
	if s.cfg.ExitNode == "" || s.cfg.ResolverFile == "" {
		return nil
	}
	for _, addr := range s.cfg.Host.LANAddresses(s.cfg.Self.Granted()) {
		servers = append(servers, netip.AddrPortFrom(addr, dnsPort))
	}
	return servers
}

// checkLeak warns of the first server that resolves names of the internet without this gateway.
func (s *Service) checkLeak(ctx context.Context, servers []netip.AddrPort) {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	for _, server := range servers {
		probe := &leakProbe{name: uncachedName()}
		s.leakProbe.Store(probe)
		a := exchange(ctx, server, question{name: probe.name, qtype: dns.TypeA})
		if isFinal(a.rcode) && !probe.arrived.Load() {
			s.cfg.Report.Set(check.DNSLeak, finding.Finding{
				Cause: fmt.Sprintf("the DNS server on %v of this host does not send names of the internet to meshd, so its queries can bypass the exit node", server),
				Fix:   "set dns.listen to 127.0.0.1:1053, let that server forward all names there (dnsmasq: no-resolv and server=127.0.0.1#1053), and run meshd reload",
			})
			return
		}
	}
	s.cfg.Report.Set(check.DNSLeak)
}
