package leaves

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	peers.Reader
	Activate(r *record.Record)
	Deactivate(id trust.GatewayID)
	Directory() *record.Book
	HomesFor(leaf trust.Chain) []*record.Record
	IsOwnIssuer(r *record.Record) bool
	LeafSites() []peers.LeafSite
	Offer(raw []byte, from peers.Source) (*record.Record, error)
	OnDemand(id trust.GatewayID) bool
}
