package connsync

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	All() []*record.Record
	Get(id trust.GatewayID) (*record.Record, bool)
	Metered(id trust.GatewayID) bool
}
