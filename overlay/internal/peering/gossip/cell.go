package gossip

import (
	"encoding/binary"
	"math/bits"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// memberlist tells every member of every other one, many times. In a large mesh it therefore knows a
// cell alone: the gateways whose IDs begin like ours. Broadcasts go to any gateway.

// Crowd is a mesh that may be large. Its methods must be quick and must not call this package.
type Crowd interface {
	// Size is the number of gateways of a large mesh, and 0 for a small one.
	Size() int
	// Draw returns up to n gateways that answer, at random.
	Draw(n int) []trust.GatewayID
}

// cell is the mean size of the smallest cells; the largest have twice as many.
const cell = 24

// Near reports whether two gateways are in one cell of a Crowd that has a size.
func Near(a, b trust.GatewayID, size int) bool {
	differ := binary.BigEndian.Uint64(a[:]) ^ binary.BigEndian.Uint64(b[:])
	return bits.LeadingZeros64(differ) >= bits.Len(uint(size/cell))-1
}

func (g *Gossip) crowd() int {
	if g.cfg.Crowd == nil {
		return 0
	}
	return g.cfg.Crowd.Size()
}
