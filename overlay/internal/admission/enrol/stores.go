package enrol

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	Issuers() []*record.Record
}

// Policies is the part of policydb.Store that this package uses.
type Policies interface {
	Current() *policydb.Policy
	Missing() error
}
