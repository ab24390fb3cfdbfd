package core

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/leaves"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// Limit is the current use of one size limit.
type Limit struct {
	Name string // stable; docs/reference/metrics.md lists the names
	Used int
	Max  int
}

// Limits returns the use of the size limits that apply to this gateway. On an issuer, the result also has the limits
// that stop new tickets.
func (m *Mesh) Limits() []Limit {
	chain := m.self.Chain()
	own := m.publisher.Own()
	acl := m.db.Policies.Current()
	out := []Limit{
		{"gateways", m.registry.Running(chain.Delegation), record.MaxPerDelegation},
		{"granted_prefixes", len(chain.Certificate.Prefixes()), trust.MaxGrants},
		{"announced_prefixes", len(own.Routes), record.MaxRoutes},
		{"endpoints", len(own.Endpoints), record.MaxEndpoints},
		{"acl_rules", len(acl.Rules), policy.MaxRules},
		{"acl_bytes", len(acl.Text), policy.MaxText},
		{"lan_routes", len(m.LANRoutes()), router.MaxLANRoutes},
		{"names", m.names.PublishedCount(), MaxNames},
		{"leaves", m.leaves.Count(), record.MaxLeaves},
		{"leaf_sessions", m.leaves.Sessions(), leaves.MaxSessions},
	}
	if issuer := m.membership.Issuer(); issuer != nil {
		for _, l := range issuer.Limits(m.self.Now()) {
			out = append(out, Limit{l.Name, l.Used, l.Max})
		}
	}
	return out
}
