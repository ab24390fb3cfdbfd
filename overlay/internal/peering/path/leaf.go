package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// A server may have thousands of sessions with leaves, and most carry only TCP keep-alives or an occasional request.
// Such a path is not active. The caller reports data that gets no answer to Prober.Unanswered instead.
const (
	// leafActiveRate is the traffic, in bytes a second, from which a path with a leaf is active.
	leafActiveRate = 2 << 10
	// minLeafInterval is the minimum probe interval of a path with a leaf that is busy and not active.
	minLeafInterval = 10 * time.Second
)

// withLeaf reports whether either end of the path is a leaf.
func (pe *peer) withLeaf() bool { return pe.traits.Leaf || pe.prober.cfg.Leaf }

// busyInterval returns the probe interval of the peer's path while the path is neither idle, active nor watched.
func (pe *peer) busyInterval() time.Duration {
	if pe.withLeaf() {
		return max(minLeafInterval, pe.prober.pathInterval())
	}
	return pe.prober.pathInterval()
}

// Unanswered reports that data was repeatedly sent to a peer, and that nothing has arrived since. A path with a leaf
// is probed at once. Other paths are active by then.
func (p *Prober) Unanswered(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && pe.withLeaf() && !pe.metered() {
		p.probeNow(pe, time.Now())
	}
}
