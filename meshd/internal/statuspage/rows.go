package statuspage

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// A peer's row of the matrix has one cell of about 90 bytes for each gateway, so a whole matrix grows with the square
// of the mesh. Requests are therefore rate-limited in cells.
const (
	cellsPerSecond = 300
	requestCells   = 100                                        // what a request costs apart from its cells, mostly the QUIC handshake
	burstCells     = maxGateways * (maxGateways + requestCells) // enough for the whole first view of a mesh that fits the page
	maxRequests    = 16                                         // concurrent requests to peers

	minRowAge = 4 * time.Second  // a younger row is not requested again
	maxRowAge = 10 * time.Minute // an older row is deleted; with the rate limit, this bounds the memory
)

// The states of a cell, as the script reads them.
const (
	cellDirect  = 'u'
	cellRelayed = 'r'
	cellDown    = 'd'
	cellUnknown = '?'
	cellSelf    = 's'
)

// cell describes the path from one gateway to another. It has no pointers, so that the garbage collector skips the rows.
type cell struct {
	state byte
	loss  int16 // per mille; negative if the peer does not report it
	rtt   int32 // in microseconds
}

// newCell converts a cell that a peer has reported, and clamps the RTT and the loss to valid ranges.
func newCell(c core.MatrixCell) cell {
	switch c.State {
	case core.CellUp: // only this state has measurements; see below
	case core.CellDown:
		return cell{state: cellDown}
	default:
		return cell{state: cellUnknown}
	}
	out := cell{state: cellDirect, loss: -1, rtt: int32(min(max(c.RTT, 0), time.Minute).Microseconds())}
	if c.Relayed {
		out.state = cellRelayed
	}
	if c.Loss != nil {
		out.loss = int16(math.Round(min(max(*c.Loss, 0), 1) * 1000))
	}
	return out
}

// row is the last answer of a peer: its paths to the other gateways. A stored row is never modified.
type row struct {
	requested time.Time
	cells     map[core.GatewayID]cell // empty if the peer did not answer
}

// rowRequest names the peers whose rows a page shows.
type rowRequest struct {
	peers    []core.GatewayID
	meshSize int // the number of peers, which estimates the cells of one row
}

// rowCache keeps the last row of each peer, so that a poll of the page never waits for a peer. A poll reads the cached rows
// with get, and names the rows that it shows with request. The goroutine of run then fetches those rows for a later poll.
// It fetches the oldest rows first, so that every row gets its turn under the rate limit. Safe for concurrent use.
type rowCache struct {
	mesh     Mesh
	limiter  *rate.Limiter
	requests chan rowRequest

	mu   sync.Mutex // guards rows
	rows map[core.GatewayID]row
}

func newRowCache(mesh Mesh) *rowCache {
	return &rowCache{
		mesh: mesh, limiter: rate.NewLimiter(cellsPerSecond, burstCells),
		requests: make(chan rowRequest, 1), rows: make(map[core.GatewayID]row),
	}
}

// request asks run to refresh some rows. It does not block, and drops the request if another request is queued.
// The page asks again at its next poll.
func (c *rowCache) request(r rowRequest) {
	select {
	case c.requests <- r:
	default:
	}
}

// get returns the cached row of a peer, or the zero row.
func (c *rowCache) get(peer core.GatewayID) row {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rows[peer]
}

// run serves requests and deletes expired rows until ctx ends.
func (c *rowCache) run(ctx context.Context) {
	tick := time.NewTicker(time.Minute)
	defer tick.Stop()
	for {
		select {
		case r := <-c.requests:
			c.refresh(ctx, r)
		case <-tick.C:
			c.mu.Lock()
			maps.DeleteFunc(c.rows, func(_ core.GatewayID, r row) bool { return time.Since(r.requested) > maxRowAge })
			c.mu.Unlock()
		case <-ctx.Done():
			return
		}
	}
}

// refresh fetches the requested rows, oldest first, and waits for the answers. It stops at the first row that is
// younger than minRowAge, or when the rate limit is reached.
func (c *rowCache) refresh(ctx context.Context, r rowRequest) {
	slices.SortStableFunc(r.peers, func(a, b core.GatewayID) int { return c.get(a).requested.Compare(c.get(b).requested) })
	var g errgroup.Group
	g.SetLimit(maxRequests)
	// The limiter never grants more than its burst at once, so a higher cost would block all requests in a large mesh.
	cost := min(r.meshSize+requestCells, burstCells)
	for _, peer := range r.peers {
		isFresh := time.Since(c.get(peer).requested) < minRowAge
		if isFresh || !c.limiter.AllowN(time.Now(), cost) {
			break
		}
		g.Go(func() error {
			c.fetch(ctx, peer)
			return nil
		})
	}
	_ = g.Wait() // there are no errors
}

// fetch asks a peer for its row, and stores the answer. If the peer does not answer, fetch stores an empty row, so that
// the page shows no outdated paths and the other peers get their turn.
func (c *rowCache) fetch(ctx context.Context, peer core.GatewayID) {
	requested := time.Now()
	answer, _ := c.mesh.MatrixRow(ctx, peer) // without an answer the row is unknown
	cells := make(map[core.GatewayID]cell, len(answer))
	for to, reported := range answer {
		cells[to] = newCell(reported)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rows[peer] = row{requested, cells}
}
