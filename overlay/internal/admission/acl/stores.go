package acl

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
	CheckReleases(concerned func(*record.Record) bool) error
	Directory() *record.Book
	Expired() []*record.Record
	Issuers() []*record.Record
	MembersOfAllSites() []*record.Record
	OfferEarlierRecord(raw []byte) error
	RollbackReported(id trust.GatewayID)
	RolledBack() []*record.Record
}

// Revocations is the part of trustdb.Revocations that this package uses.
type Revocations interface {
	KeyRevoked(d *trust.Delegation) bool
	Revoked(chain trust.Chain) bool
}

// Signers is the part of trustdb.SignerLists that this package uses.
type Signers interface {
	Digests() record.SignerDigests
	Offer(raws [][]byte) (refusal error)
	Own() trust.SignerList
	Store(raw []byte) error
	Versions() [][]byte
}

// Policies is the part of policydb.Store that this package uses.
type Policies interface {
	Boundary() *policy.Boundary
	CheckSigners() error
	Current() *policydb.Policy
	Disowned(p *policydb.Policy) bool
	Enforces(stamp trust.PolicyStamp) bool
	Missed(raw []byte) (trust.Policy, bool)
	Missing() error
	Offer(raw []byte) error
	OfferOwn(raw []byte) error
	OwnOrganisation() string
	PolicyMember(m site.Member) policy.Member
	Rules() []policy.Rule
	SetLocal(rules []policy.Rule, strict bool)
	SignedRules() []policy.Rule
	Stamp() trust.PolicyStamp
	StrictRules() []policy.Rule
	WithLocalRules(signed []policy.Rule) []policy.Rule
}
