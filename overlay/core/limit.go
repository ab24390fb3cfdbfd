package core

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/leaves"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// Limits returns the use of the size limits that apply to this gateway. On an issuer, the result also has the limits
// that stop new tickets.
func (m *Mesh) Limits() []Limit {
	chain := m.self.Chain()
	own := m.publisher.Own()
	acl := m.db.Policies.Current()
	out := []Limit{
		{Name: "gateways", Used: m.registry.Running(chain.Delegation), Max: record.MaxPerDelegation},
		{Name: "granted_prefixes", Used: len(chain.Certificate.Prefixes()), Max: trust.MaxGrants},
		{Name: "announced_prefixes", Used: len(own.Routes), Max: record.MaxRoutes},
		{Name: "endpoints", Used: len(own.Endpoints), Max: record.MaxEndpoints},
		{Name: "acl_rules", Used: len(acl.Rules), Max: policy.MaxRules},
		{Name: "acl_bytes", Used: len(acl.Text), Max: policy.MaxText},
		{Name: "lan_routes", Used: len(m.LANRoutes()), Max: router.MaxLANRoutes},
		{Name: "names", Used: m.names.PublishedCount(), Max: MaxNames},
		{Name: "leaves", Used: m.leaves.Count(), Max: record.MaxLeaves},
		{Name: "leaf_sessions", Used: m.leaves.Sessions(), Max: leaves.MaxSessions},
	}
	if issuer := m.membership.Issuer(); issuer != nil {
		out = append(out, issuer.Limits(m.self.Now())...)
	}
	return out
}
