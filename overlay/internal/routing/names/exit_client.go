package names

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// activeExitNode returns the exit node that is in use, which may be a fallback of the configured exit node.
func (s *Service) activeExitNode() string {
	if s.cfg.ActiveExitNode != nil {
		return s.cfg.ActiveExitNode()
	}
	return s.cfg.ExitNode
}

// exitSite splits the name of an exit node, SITE or ORGANISATION/SITE. The default is this gateway's organisation.
func (s *Service) exitSite(node string) (org, name string) {
	org, name, qualified := strings.Cut(node, "/")
	if !qualified {
		return s.cfg.Registry.OrganisationOf(s.self()), node
	}
	return org, name
}

// exitGateways returns the gateways to ask for other names: those of the active exit node, of the configured exit node,
// and of the fallbacks, in that order. A gateway counts only if its certificate permits it to be an exit.
func (s *Service) exitGateways() (gateways []*record.Record) {
	for _, node := range append([]string{s.activeExitNode(), s.cfg.ExitNode}, s.cfg.ExitFallbacks...) {
		org, name := s.exitSite(node)
		for _, r := range s.labelled(siteLabel(name)) {
			listed := slices.ContainsFunc(gateways, func(g *record.Record) bool { return g.ID == r.ID })
			if !listed && r.Chain.Certificate.Exit && s.cfg.Registry.OrganisationOf(r) == org && s.cfg.Registry.IsMember(r) {
				gateways = append(gateways, r)
			}
		}
	}
	return gateways
}

// checkExits warns of the exits whose upstream servers fail, and reports whether there are any. An exit gets a probe
// only while it is in hold-down, after a query has failed.
func (s *Service) checkExits(ctx context.Context) (failing bool) {
	if s.cfg.ExitNode == "" {
		return false
	}
	var found []finding.Finding
	for _, g := range s.exitGateways() {
		f := forwarder{gateway: g.ID}
		if !s.cfg.Peers.Alive(g.ID) || !s.stateOf(f).heldDown("") { // The empty domain stands for all other names.
			continue
		}
		probeCtx, cancel := context.WithTimeout(ctx, queryTimeout)
		const recursive = true // The bit RD asks a gateway to answer as an exit.
		a := s.askGateway(probeCtx, f, question{name: uncachedName(), qtype: dns.TypeA}.query(recursive))
		cancel()
		switch {
		case isFinal(a.rcode): // The exit works again, so its hold-down ends.
			s.stateOf(f).setFailed("", false)
		case a.failure == serverSilent, a.failure == serverFails: // The exit answers, but its upstream servers fail.
			s.stateOf(f).setFailed("", true)
			found = append(found, a.failure.finding(g, otherZone))
		}
	}
	s.cfg.Report.Scope("exit").Set(check.DNSServer, found...)
	return len(found) > 0
}

// uncachedName returns a random name of the internet. Resolvers do not treat example.com specially (RFC 6761, section 6.5).
func uncachedName() string { return strings.ToLower(rand.Text()) + ".example.com." }
