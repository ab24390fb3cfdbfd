package fq

import (
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/codel"
)

// Reason says why segments were dropped.
type Reason int

// The reasons.
const (
	Congested Reason = iota // by CoDel
	Overflow                // the memory limit was reached
	Expired                 // they waited for maxTargets times CoDel's target
	Trimmed                 // by Scheduler.Trim
)

const (
	// maxTargets bounds the wait of a flow that ignores drops and marks, which CoDel takes long to control: 500 ms.
	maxTargets = 100
	// maxQuantum keeps the segments of a GSO packet together on a fast link, so that the receiver can coalesce them.
	maxQuantum = 1 << 16
	// overflowBatch is the most packets that are dropped after one search for the fattest flow (RFC 8290, section 4.1).
	overflowBatch = 64
	// maxSpareFlows bounds the unused flows that are kept to avoid allocations.
	maxSpareFlows = flowBuckets
)

// Scheduler decides which segments leave next. P identifies a peer, T a packet.
type Scheduler[P, T any] struct {
	limit int
	drop  func(packet T, segments int, why Reason)

	round      drr[*Queue[P, T]]
	pacer      pacer
	paced      []*Queue[P, T] // wait for their own pacer
	newFlows   []*Queue[P, T] // have got a sparse flow while the common rate is limited, oldest first
	backlogged []*Queue[P, T]
	spare      []*flow[T]
	memory     int
	arrivals   uint64
}

// New returns a Scheduler whose packets occupy at most limit bytes. drop must not call the Scheduler.
func New[P, T any](limit int, drop func(packet T, segments int, why Reason)) *Scheduler[P, T] {
	return &Scheduler[P, T]{limit: limit, drop: drop}
}

// SetRate limits all queues together, in bits a second. 0 removes the limit.
func (s *Scheduler[P, T]) SetRate(rate int64) { s.pacer.setRate(rate) }

// SetQueueRate limits one queue, in bits a second. 0 removes the limit.
func (s *Scheduler[P, T]) SetQueueRate(q *Queue[P, T], rate int64) { q.pacer.setRate(rate) }

// Memory is how many bytes the queued packets occupy.
func (s *Scheduler[P, T]) Memory() int { return s.memory }

// Enqueue adds a packet. Above the memory limit, the fattest flow of the fattest queue loses its oldest packets.
func (s *Scheduler[P, T]) Enqueue(q *Queue[P, T], p *Packet[T], now time.Duration) {
	s.arrivals++
	p.next, p.enqueued, p.number, p.removed = nil, now, s.arrivals, 0
	f := s.flow(q, p.Flow%flowBuckets)
	if f.head == nil {
		f.head = p
	} else {
		f.tail.next = p
	}
	f.tail = p
	if q.segments == 0 {
		q.index, s.backlogged = len(s.backlogged), append(s.backlogged, q)
	}
	q.segments += p.Segments
	q.bytes += p.bytes(p.Segments)
	f.memory += p.Memory
	q.memory += p.Memory
	s.memory += p.Memory
	s.activate(q)
	for s.memory > s.limit {
		s.shed()
	}
}

// flow returns the flow of a bucket, and makes it active.
func (s *Scheduler[P, T]) flow(q *Queue[P, T], bucket uint32) *flow[T] {
	if f := q.flows[bucket]; f != nil {
		return f
	}
	var f *flow[T]
	if n := len(s.spare); n > 0 {
		f, s.spare = s.spare[n-1], s.spare[:n-1]
	} else {
		f = new(flow[T])
	}
	if q.flows == nil {
		q.flows = make(map[uint32]*flow[T])
	}
	f.value, f.bucket, q.flows[bucket] = f, bucket, f
	q.round.activate(&f.member, min(s.burst(q), maxQuantum))
	if s.pacer.rate > 0 && !q.newFlow {
		q.newFlow, s.newFlows = true, append(s.newFlows, q)
	}
	return f
}

// skip passes over the current flow of q, which is empty.
func (s *Scheduler[P, T]) skip(q *Queue[P, T], f *flow[T]) {
	if !q.round.skip() {
		return
	}
	delete(q.flows, f.bucket)
	if len(s.spare) < maxSpareFlows {
		*f = flow[T]{}
		s.spare = append(s.spare, f)
	}
}

func (s *Scheduler[P, T]) burst(q *Queue[P, T]) int { return min(s.pacer.burst(), q.pacer.burst()) }

func (s *Scheduler[P, T]) activate(q *Queue[P, T]) {
	if q.segments > 0 && !q.paused && !q.paced {
		q.member.value = q
		s.round.activate(&q.member, s.pacer.burst())
	}
}

// Pause keeps Next from returning q, or lets it again.
func (s *Scheduler[P, T]) Pause(q *Queue[P, T], paused bool) {
	q.paused = paused
	s.activate(q)
}

// Next returns the queue whose turn it is. If there is none, wake is when a rate limit lets the next one send, or 0
// if none waits for that.
func (s *Scheduler[P, T]) Next(now time.Duration) (q *Queue[P, T], wake time.Duration) {
	s.paced = slices.DeleteFunc(s.paced, func(q *Queue[P, T]) bool {
		q.paced = q.pacer.next > now
		s.activate(q)
		return !q.paced
	})
	for {
		m := s.round.current(s.pacer.burst())
		if m == nil {
			break
		}
		switch q := m.value; {
		case q.segments == 0 || q.paused || q.paced:
			s.round.skip()
		case q.pacer.next > now:
			q.paced, s.paced = true, append(s.paced, q)
			q.stats.Paced++
		case s.pacer.next > now:
			return nil, s.pacer.next
		default:
			return s.sparseOr(q, now), 0
		}
	}
	for _, q := range s.paced {
		if wake == 0 || q.pacer.next < wake {
			wake = q.pacer.next
		}
	}
	return nil, wake
}

// sparseOr returns a queue with a sparse flow, or else next. A round of many peers is long at a limited rate, so a
// sparse flow does not wait for the turn of its peer. The bytes are charged to the peer's later turns, and a peer that
// is too far ahead waits: new flows do not raise its share.
func (s *Scheduler[P, T]) sparseOr(next *Queue[P, T], now time.Duration) *Queue[P, T] {
	for len(s.newFlows) > 0 {
		q := s.newFlows[0]
		ready := q.segments > 0 && q.round.sparse.head != nil && !q.paused && q.pacer.next <= now
		if ready && q.member.deficit > -2*(s.pacer.burst()+fullPacket) {
			q.outOfTurn = q != next
			return q
		}
		q.newFlow, s.newFlows = false, slices.Delete(s.newFlows, 0, 1)
	}
	next.outOfTurn = false
	return next
}

// Budget bounds one Dequeue.
type Budget struct {
	Segments int
	Bytes    int // the last segment may exceed it
	Overhead int // bytes that the link adds to each segment
}

// Dequeue appends one burst of q, which Next returned, to runs. full says that the budget or a rate limit ended it.
// It may append nothing, if all that was queued is dropped.
func (s *Scheduler[P, T]) Dequeue(q *Queue[P, T], now time.Duration, b Budget, runs []Run[T]) (_ []Run[T], full bool) {
	burst := min(b.Bytes, s.burst(q))
	// The target must exceed the time of a full packet (RFC 8290, section 5.2.2).
	target := max(codel.Target, s.pacer.duration(fullPacket*3/2), q.pacer.duration(fullPacket*3/2))
	sent, longest := 0, time.Duration(0)
	for b.Segments > 0 && sent < burst {
		m := q.round.current(min(burst, maxQuantum))
		if m == nil || q.outOfTurn && m != q.round.sparse.head {
			break
		}
		f := m.value
		p := f.head
		if p == nil {
			s.skip(q, f)
			continue
		}
		delay, size := now-p.enqueued, p.Size+b.Overhead
		if delay > maxTargets*target {
			s.discard(q, f, p.left(), Expired)
			continue
		}
		run := Run[T]{Value: p.Value, First: p.removed, Count: min(p.left(), b.Segments, (burst-sent+size-1)/size)}
		if f.codel.Signals(now, delay, target, codel.Interval+target-codel.Target, p.next == nil && p.left() == 1) {
			if !p.ECT {
				s.discard(q, f, 1, Congested)
				continue
			}
			run.Count, run.Mark = 1, true
			q.stats.Marks++
		}
		bytes := s.remove(q, f, run.Count) + run.Count*b.Overhead
		runs = append(runs, run)
		f.deficit -= bytes
		b.Segments -= run.Count
		sent, longest = sent+bytes, max(longest, delay)
	}
	q.member.deficit -= sent
	q.pacer.charge(now, sent)
	s.pacer.charge(now, sent)
	q.stats.Sent += uint64(sent)
	average := q.Stats(now).Delay
	q.stats.Delay, q.dequeued = average+(longest-average)/16, now
	return runs, b.Segments == 0 || sent >= burst
}

// Trim drops the oldest segments of q until at most keep are left.
func (s *Scheduler[P, T]) Trim(q *Queue[P, T], keep int) {
	for q.segments > keep {
		f := q.oldest()
		s.discard(q, f, min(f.head.left(), q.segments-keep), Trimmed)
		for keep == 0 && f.head != nil {
			s.discard(q, f, f.head.left(), Trimmed)
		}
	}
}

// shed drops up to half of the fattest flow of the fattest queue.
func (s *Scheduler[P, T]) shed() {
	q := slices.MaxFunc(s.backlogged, func(a, b *Queue[P, T]) int { return a.memory - b.memory })
	f := q.fattest()
	for n, half := 0, f.memory/2; n < overflowBatch && f.memory > half; n++ {
		s.discard(q, f, f.head.left(), Overflow)
	}
}

func (s *Scheduler[P, T]) discard(q *Queue[P, T], f *flow[T], n int, why Reason) {
	value := f.head.Value
	s.remove(q, f, n)
	q.stats.Drops += uint64(n)
	s.drop(value, n, why)
}

// remove takes n segments from the first packet of f, and returns their size.
func (s *Scheduler[P, T]) remove(q *Queue[P, T], f *flow[T], n int) int {
	p := f.head
	bytes := p.bytes(n)
	q.bytes -= bytes
	if q.segments -= n; q.segments == 0 {
		last := s.backlogged[len(s.backlogged)-1]
		last.index, s.backlogged[q.index] = q.index, last
		s.backlogged = slices.Delete(s.backlogged, len(s.backlogged)-1, len(s.backlogged))
	}
	if p.removed += n; p.left() == 0 {
		if f.head, p.next = p.next, nil; f.head == nil {
			f.tail = nil
		}
		f.memory -= p.Memory
		q.memory -= p.Memory
		s.memory -= p.Memory
	}
	return bytes
}
