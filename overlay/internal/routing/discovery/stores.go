package discovery

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	peers.Reader
	Expired() []*record.Record
	Granted(addr netip.Addr, yield func(site string) bool)
	Intermittent(r *record.Record) bool
	Metered(id trust.GatewayID) bool
	OnceGranted(addr netip.Addr) bool
}
