package failover

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	peers.Reader
}

// Revocations is the part of trustdb.Revocations that this package uses.
type Revocations interface {
	Against(chain trust.Chain) [][]byte
}
