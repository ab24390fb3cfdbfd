package replicate

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Crowd implements gossip.Crowd: it tells gossip how large the mesh is and picks the recipients of broadcasts.
type Crowd struct {
	Registry Registry
	Peers    *peers.Table
}

// Size returns the number of gateways.
func (c Crowd) Size() int { return c.Registry.Size() }

// Addr is gossip.Config.Addr: it returns the overlay address of a gateway. The result is false if either side is a leaf,
// because a gateway's memberlist knows no leaves, and a leaf's memberlist knows no other member.
func (c Crowd) Addr(id trust.GatewayID) (netip.Addr, bool) {
	if c.Registry.OnDemand(id) {
		return netip.Addr{}, false
	}
	return c.Registry.OverlayAddr(id)
}

// Draw returns up to n random peers that answer probes.
func (c Crowd) Draw(n int) []trust.GatewayID { return c.Registry.Draw(n, c.Peers.Alive) }

// Monitored is gossip.Config.Monitored: it reports whether the detection of a live peer's failure is left to the probes.
// All gateways together probe each peer about once a second, and so find a failure sooner than memberlist does.
func (c Crowd) Monitored(id trust.GatewayID) bool { return c.Peers.Alive(id) }
