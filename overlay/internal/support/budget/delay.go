package budget

import (
	"math"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// estimateLifetime is how long an estimate counts. An idle gateway probes one peer every 5 s.
const estimateLifetime = 6 * time.Second

// estimate is a measured delay. The zero value is no delay.
type estimate struct {
	delay    time.Duration
	measured time.Time
}

func (e estimate) at(now time.Time) time.Duration {
	if now.Sub(e.measured) > estimateLifetime {
		return 0
	}
	return e.delay
}

// An interval of queueDelay ends when it has lasted minInterval, and has the samples of MinPeers peers, or of all peers.
const (
	minInterval = 500 * time.Millisecond
	// MinPeers is how many peers must share a delay, so that it counts as this gateway's own.
	MinPeers = 3
)

// queueDelay estimates the queue that the paths to all peers share, which is at this gateway's uplink or CPU. As in
// CoDel (RFC 8289), the estimate is the lowest sample of an interval. One fast reply therefore outweighs all slow peers.
type queueDelay struct {
	estimate
	own bool // the estimate has the samples of MinPeers peers

	began  time.Time
	lowest time.Duration
	peers  []trust.GatewayID // up to MinPeers peers with a sample in this interval; empty between two intervals
}

func (q *queueDelay) add(peer trust.GatewayID, d time.Duration, peers int, now time.Time) {
	if len(q.peers) == 0 {
		q.began = now
		q.lowest = d
	}
	q.lowest = min(q.lowest, d)
	if len(q.peers) < MinPeers && !slices.Contains(q.peers, peer) {
		q.peers = append(q.peers, peer)
	}
	switch last := q.at(now); {
	case len(q.peers) >= min(peers, MinPeers) && now.Sub(q.began) >= minInterval:
		q.estimate = estimate{q.lowest, now}
		q.own = len(q.peers) == MinPeers
		q.peers = q.peers[:0]
	case last > overload && q.lowest > overload: // In a small mesh, an interval outlasts estimateLifetime.
		q.measured = now
	}
}

// waitsPerRequest is how often a request waits for the CPU, as it passes from one goroutine to the next. A timer waits once.
const waitsPerRequest = 4

// timerDelay estimates how long a request waits for the CPU. It takes the median of the last samples, so that
// a single pause of the process does not count.
type timerDelay struct {
	estimate

	samples [5]time.Duration
	next    int
}

func (t *timerDelay) add(d time.Duration, now time.Time) {
	t.samples[t.next] = d
	t.next = (t.next + 1) % len(t.samples)
	sorted := t.samples
	slices.Sort(sorted[:])
	t.estimate = estimate{waitsPerRequest * sorted[len(sorted)/2], now}
}

// peakHalfLife is how fast a peak fades. The delay of an overloaded CPU swings widely within seconds.
const peakHalfLife = 2 * time.Second

// peak is the highest recent delay. The zero value is no delay.
type peak estimate

func (p peak) at(now time.Time) time.Duration {
	return time.Duration(float64(p.delay) * math.Exp2(-now.Sub(p.measured).Seconds()/peakHalfLife.Seconds()))
}

func (p *peak) add(d time.Duration, now time.Time) { *p = peak{max(d, p.at(now)), now} }
