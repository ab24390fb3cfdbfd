package model

import (
	"slices"

	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// Reporters returns the daemons whose report puts the prohibition of a flow into force, or nil if the flow may pass or no
// daemon makes such a report.
func (m *Model) Reporters(f scenario.Flow) []string {
	var at *daemon
	switch r := m.Verdict(f); {
	case r.Verdict != MustNot:
	case r.Reason != Revoked && m.DependsOnGateway(f): // a standby with other local rules may still forward
	case r.Reason == Denied:
		at = m.enforcer(f, inbound)
	case r.Reason == deniedOutbound:
		at = m.enforcer(f, outbound)
	case r.Reason == NotImported:
		at = m.refuser(f)
	case r.Reason != Revoked, f.From.Is(scenario.Leaf), f.To.Is(scenario.Leaf): // a gateway lists only the pool of a leaf
	case !m.revoked(f.From):
		at = m.daemon(f.From)
	case !m.revoked(f.To):
		at = m.daemon(f.To)
	}
	if at == nil {
		return nil
	}
	names := []string{at.Name}
	if at.Is(scenario.Gateway) && m.paired(at.Site) {
		names = at.Site.Gateways()
	}
	silent := func(name string) bool {
		_, reports := m.Reports(name)
		return !reports
	}
	if slices.ContainsFunc(names, silent) {
		return nil
	}
	return names
}

// RevokedEnd returns the revoked end of a flow.
func (m *Model) RevokedEnd(f scenario.Flow) scenario.Endpoint {
	if m.revoked(f.From) {
		return f.From
	}
	return f.To
}

// LosesMapping reports whether the last step has ended the translation of a UDP flow, whose conntrack entry ends with it.
// The flow then belongs to the host that sends first.
func (m *Model) LosesMapping(f scenario.Flow) bool {
	s := m.last.Site
	isMapped := func(e scenario.Endpoint) bool {
		return e.Site.N == s.N && e.Is(scenario.Host, scenario.Gateway, scenario.Container)
	}
	return m.last.Op == scenario.Withdraw && s.Has(scenario.Mapped) && f.Protocol == scenario.UDP && (isMapped(f.From) || isMapped(f.To))
}
