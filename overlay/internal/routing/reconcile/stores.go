package reconcile

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	peers.Reader
	Expired() []*record.Record
	History() []peers.Member
	IsIssuer(r *record.Record) bool
	Len() int
	OnDemand(trust.GatewayID) bool
}

// Policies is the part of policydb.Store that this package uses.
type Policies interface {
	Boundary() *policy.Boundary
	Current() *policydb.Policy
	Enforces(stamp trust.PolicyStamp) bool
	LocalCapabilities() record.Capabilities
	PolicyMember(m site.Member) policy.Member
	Rules() []policy.Rule
	RulesVersion() policydb.RulesVersion
	SetEnforced(v policydb.RulesVersion) (changed bool)
	SignedRules() []policy.Rule
	Stamp() trust.PolicyStamp
	WithLocalRules(signed []policy.Rule) []policy.Rule
}
