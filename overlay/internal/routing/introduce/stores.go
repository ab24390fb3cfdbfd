package introduce

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	peers.Reader
	Expired() []*record.Record
	Metered(id trust.GatewayID) bool
	OfferVerified(r *record.Record, from peers.Source) error
	Verify(raw []byte) (*record.Record, error)
}

// Revocations is the part of trustdb.Revocations that this package uses.
type Revocations interface {
	All() [][]byte
	KeyRevoked(d *trust.Delegation) bool
	Merge(raws [][]byte) error
	Revoked(chain trust.Chain) bool
}
