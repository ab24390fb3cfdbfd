package gossip

import (
	"encoding/binary"
	"math/bits"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// memberlist tells every member about every other member, many times, which does not scale. A mesh is therefore
// split into cells of gateways whose IDs begin with the same bits, and memberlist knows only the cell of this gateway.
// Broadcasts still go to any gateway.

// Crowd gives access to all gateways of a mesh. Its methods must be quick and must not call this package.
type Crowd interface {
	// Size is the number of gateways.
	Size() int
	// Draw returns up to n gateways that answer, at random.
	Draw(n int) []trust.GatewayID
}

// minCellSize is the lower limit for the mean number of gateways in a cell. Depending on the size of the mesh,
// the mean is up to twice that.
const minCellSize = 24

// Near reports whether two gateways are in the same cell. size is Crowd.Size; a small mesh is a single cell.
func Near(a, b trust.GatewayID, size int) bool {
	commonBits := bits.LeadingZeros64(binary.BigEndian.Uint64(a[:]) ^ binary.BigEndian.Uint64(b[:]))
	cellBits := bits.Len(uint(size/minCellSize)) - 1 // log2 of the number of cells
	return commonBits >= cellBits
}
