package names

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// The values of DNSServerStatus.State.
const (
	stateUnknown  = "unknown"
	stateUp       = "up"
	stateDown     = "down"
	stateRefusing = "refusing"
	stateFailing  = "failing"
)

// probeTarget is a server with a zone for which the server must answer. Comparable.
type probeTarget struct {
	server netip.AddrPort
	zone   string
	domain string // the same as zone if the zone is a granted domain, and otherwise empty
}

// probeTargets pairs each DNS server of this site with each served domain. Without served domains, it pairs each server
// with the zone of the site.
func (s *Service) probeTargets() (targets []probeTarget) {
	domains := s.servedDomains()
	for _, server := range serversOf(s.currentSettings()) {
		for _, domain := range domains {
			targets = append(targets, probeTarget{server, domain, domain})
		}
		if len(domains) == 0 {
			targets = append(targets, probeTarget{server: server, zone: s.origin(s.self())})
		}
	}
	return targets
}

// Servers returns the results of the last probes of this site's DNS servers.
func (s *Service) Servers() (servers []meshtypes.DNSServerStatus) {
	targets := s.probeTargets()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range targets {
		state, ok := s.probed[t]
		if !ok {
			state = stateUnknown
		}
		servers = append(servers, meshtypes.DNSServerStatus{Addr: t.server, Zone: strings.TrimSuffix(t.zone, "."), State: state})
	}
	return servers
}

// checkServers probes the DNS servers, warns of those that fail, and reports whether there are any. Each result also
// starts or ends the server's hold-down, so that queries go to a working server first.
//
// The site's own servers are always probed. An upstream server is probed only while it is in hold-down for other names
// (the empty domain), because most gateways never need the upstream servers.
func (s *Service) checkServers(ctx context.Context) (failing bool) {
	targets := s.probeTargets()
	for _, server := range s.upstream() {
		if s.stateOf(forwarder{server: server}).heldDown("") {
			targets = append(targets, probeTarget{server: server, zone: "."})
		}
	}
	states := make([]string, len(targets))
	var probes sync.WaitGroup
	for i, t := range targets {
		probes.Go(func() { states[i] = s.probe(ctx, t) })
	}
	probes.Wait()
	if ctx.Err() != nil {
		return false
	}
	var found []finding.Finding
	probed := make(map[probeTarget]string)
	working := make(map[string]bool) // the domains for which at least one server is up
	for i, t := range targets {
		up := states[i] == stateUp
		probed[t] = states[i]
		working[t.domain] = working[t.domain] || up
		s.stateOf(forwarder{server: t.server}).setFailed(t.domain, !up)
		if !up {
			found = append(found, t.finding(states[i]))
		}
	}
	// As a forwarder for a domain, this gateway is held down while none of its servers answers for the domain.
	for _, domain := range s.servedDomains() {
		s.stateOf(forwarder{gateway: s.cfg.Self.ID}).setFailed(domain, !working[domain])
	}
	s.mu.Lock()
	s.probed = probed
	s.mu.Unlock()
	s.cfg.Report.Set(check.DNSServer, slices.Compact(found)...)
	return len(found) > 0
}

// probe asks for the SOA record of a zone, and returns the state of the server. A server may have only names or zones
// below the apex, so after an error the probe repeats the last question that the server has answered.
func (s *Service) probe(ctx context.Context, t probeTarget) string {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	a := exchange(ctx, t.server, question{name: t.zone, qtype: dns.TypeSOA})
	last, answered := s.stateOf(forwarder{server: t.server}).lastAnswered(t.domain)
	switch {
	case a.failure == serverSilent:
		return stateDown
	case isFinal(a.rcode), answered && isFinal(exchange(ctx, t.server, last).rcode):
		return stateUp
	case a.failure == serverRefuses:
		return stateRefusing
	}
	return stateFailing
}

// finding explains why the server is in a state other than stateUp.
func (t probeTarget) finding(state string) finding.Finding {
	if t.zone == "." { // Only an upstream server is probed for the root zone.
		return finding.Finding{
			Cause: fmt.Sprintf("the upstream DNS server %v does not answer queries of this gateway", t.server),
			Fix:   "correct /etc/resolv.conf, or set dns.upstream",
		}
	}
	server := fmt.Sprintf("the site's DNS server %v", t.server)
	if state == stateDown {
		return finding.Finding{
			Cause: server + " does not answer queries of this gateway",
			Fix:   "start the server, and let it answer for the site's zones without forwarding them to meshd; or correct dns.server",
		}
	}
	reply := "with an error"
	if state == stateRefusing {
		reply = "REFUSED"
	}
	return finding.Finding{
		Note:  t.domain == "", // the server may be meant only for reverse lookups, or for a domain that is not granted yet
		Cause: fmt.Sprintf("%s answers %s for %s", server, reply, strings.TrimSuffix(t.zone, ".")),
		Fix:   "let the server have that zone and accept the queries of this gateway; or correct dns.server",
	}
}
