package fq

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/codel"
)

// flowBuckets is the number of flow queues of a peer (RFC 8290, section 5.2.5). Only those in use take memory.
const flowBuckets = 1024

// Packet is one or more segments of a flow. The caller sets the exported fields, and may use the Packet again when
// all segments are dequeued or dropped.
type Packet[T any] struct {
	Value    T
	Flow     uint32 // hash of the flow
	Segments int    // at least 1
	Size     int    // of each segment but the last, in bytes
	LastSize int    // at most Size
	Memory   int    // bytes that it occupies
	ECT      bool   // the transport supports ECN: the AQM marks instead of dropping

	next     *Packet[T]
	enqueued time.Duration
	number   uint64 // counts the Scheduler's packets in the order of arrival
	removed  int    // how many segments have been dequeued or dropped
}

// Run is consecutive segments of a Packet.
type Run[T any] struct {
	Value        T
	First, Count int
	Mark         bool // the caller must mark the segments with Congestion Experienced
}

// flow is the FIFO of one flow.
type flow[T any] struct {
	member[*flow[T]]
	bucket     uint32
	head, tail *Packet[T]
	memory     int
	codel      codel.State
}

// Queue has the flows of one peer. A Scheduler adds and removes its packets. P is the caller's type for a peer, and T is
// the caller's type for a packet. The zero value is empty.
type Queue[P, T any] struct {
	// Peer identifies the owner of the queue for the caller. This package does not use it.
	Peer P

	member member[*Queue[P, T]] // the queue's place in the round robin between the peers
	flows  map[uint32]*flow[T]  // the active flows by bucket
	round  drr[*flow[T]]        // the round robin between those flows
	pacer  pacer                // the queue's own rate limit
	paused bool                 // set by Scheduler.Pause
	paced  bool                 // the queue waits for its own rate limit, and is in Scheduler.paced

	newFlow   bool // the queue has got a sparse flow that may send before the peer's turn, and is in Scheduler.newFlows
	outOfTurn bool // Next has returned the queue before its turn, so Dequeue serves only its sparse flows

	segments, bytes, memory int // the backlog
	index                   int // the position in Scheduler.backlogged, while segments > 0

	stats    Stats
	dequeued time.Duration // the time of the last Dequeue, which updated stats.Delay
}

// Stats describe a Queue.
type Stats struct {
	Rate         int64         // its own limit in bits a second; 0: none
	Delay        time.Duration // moving average of the time in the queue; 0 when idle
	Bytes        int           // backlog
	Sent         uint64        // bytes, with the overhead of the link
	Paced        uint64        // times that its own limit made it wait
	Drops, Marks uint64        // segments
}

// idleAfter is how long Stats.Delay outlasts the last dequeue.
const idleAfter = 2 * time.Second

// Stats returns the state and the totals.
func (q *Queue[P, T]) Stats(now time.Duration) Stats {
	s := q.stats
	s.Rate = q.pacer.rate
	s.Bytes = q.bytes
	if now-q.dequeued > idleAfter {
		s.Delay = 0
	}
	return s
}

// Sent returns the bytes that were sent, as in Stats.Sent.
func (q *Queue[P, T]) Sent() uint64 { return q.stats.Sent }

// Len is the number of segments in the queue.
func (q *Queue[P, T]) Len() int { return q.segments }

// ResetAge lets all packets count as enqueued now. It is for a wait that was not caused by congestion.
func (q *Queue[P, T]) ResetAge(now time.Duration) {
	for _, f := range q.flows {
		f.codel = codel.State{}
		for p := f.head; p != nil; p = p.next {
			p.enqueued = now
		}
	}
}

// fattest is the flow that occupies the most memory, nil if all are empty.
func (q *Queue[P, T]) fattest() *flow[T] {
	return q.best(func(a, b *flow[T]) bool { return a.memory > b.memory })
}

// oldest is the flow with the oldest packet, nil if all are empty.
func (q *Queue[P, T]) oldest() *flow[T] {
	return q.best(func(a, b *flow[T]) bool { return a.head.number < b.head.number })
}

// best returns the non-empty flow that is better than all others, or nil if all flows are empty.
func (q *Queue[P, T]) best(better func(a, b *flow[T]) bool) (best *flow[T]) {
	// Every active flow is in one of the two lists of the round robin.
	for _, m := range [...]*member[*flow[T]]{q.round.sparse.head, q.round.bulk.head} {
		for ; m != nil; m = m.next {
			f := m.value
			if f.head == nil {
				continue
			}
			if best == nil || better(f, best) {
				best = f
			}
		}
	}
	return best
}

// left is how many segments of p are still queued.
func (p *Packet[T]) left() int { return p.Segments - p.removed }

// bytes is the size of the next n segments.
func (p *Packet[T]) bytes(n int) int {
	if n == p.left() {
		return (n-1)*p.Size + p.LastSize
	}
	return n * p.Size
}
