package names

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	peers.Reader
	Summary() [32]byte
}

// Policies is the part of policydb.Store that this package uses.
type Policies interface {
	Boundary() *policy.Boundary
	Current() *policydb.Policy
	QueryDigest() string
}
