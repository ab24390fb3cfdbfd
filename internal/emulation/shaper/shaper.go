// Package shaper decides when packets leave a link, and whether. It is a function of the times
// and packets that it is given: no clock, no sockets. Gateways and the laboratory both use it.
package shaper

import (
	"cmp"
	"container/heap"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/planet"
)

const (
	overtakers = 3                      // duplicate acknowledgements that make TCP resend (RFC 5681, section 3.2)
	holdTime   = 10 * time.Millisecond  // how long they are waited for
	rateQueue  = 100 * time.Millisecond // what waits at most for a limited rate
	rateFrames = 16                     // and this many full frames always may
	fullFrame  = 1514                   // bytes; no buffer is smaller
	maxBytes   = 64 << 20               // Memory at first: 500 Mbit/s for a second
	maxSpare   = 1000                   // buffers that are kept
)

// Shaper holds the packets that are under way on any number of paths. It is for one goroutine.
type Shaper struct {
	// Memory bounds what is under way, in bytes.
	Memory int

	rand    *rand.Rand
	flight  flight
	serial  uint64
	holding []*Path  // that have held packets
	bytes   int      // of the buffers in flight and held
	left    []Packet // what Leave returned last
	spare   [][]byte
}

// New returns one that draws from a seed.
func New(seed uint64) *Shaper { return &Shaper{Memory: maxBytes, rand: rand.New(rand.NewPCG(seed, 2))} }

// Path is one direction of a link. Its packets share a rate and keep their order; only what
// Reorder holds back is overtaken. The zero value is usable.
type Path struct {
	// Link may be changed between calls; what is under way keeps its time. Its MTU is the caller's business.
	Link planet.Link
	// Rand, if set, replaces the Shaper's source for this path, whose loss and jitter then do not depend on other paths.
	Rand *rand.Rand

	Packets  uint64 // that arrived
	Lost     uint64 // by Link.Loss
	Overflow uint64 // dropped because the queue of the rate, or the memory of the Shaper, was full

	free   time.Duration // when the sender of a limited rate will have sent everything
	last   time.Duration // when its last packet leaves
	losing bool          // within a burst
	held   []heldPacket
	jitter jitter
}

// Packet is one that travels.
type Packet struct {
	Data []byte
	Send func([]byte) // is the caller's, and travels along
	// ID and Size stand for a packet whose bytes stay with the caller. Such a packet has no Data, and takes no Memory.
	ID   uint64
	Size int

	due    time.Duration
	serial uint64 // breaks ties
}

// heldPacket is one that is to be overtaken.
type heldPacket struct {
	Packet
	left  int           // how many more overtake it
	until time.Duration // when it goes in any case
}

// Arrive takes a copy of a packet that came in at the given time, which does not go backwards
// by more than what scheduling does.
func (s *Shaper) Arrive(p *Path, now time.Duration, packet Packet) {
	p.Packets++
	if s.loses(p) {
		p.Lost++
		return
	}
	s.enter(p, now, packet)
	if s.happens(p, p.Link.Duplicate) {
		s.enter(p, now, packet)
	}
}

func (s *Shaper) random(p *Path) *rand.Rand { return cmp.Or(p.Rand, s.rand) }

func (s *Shaper) happens(p *Path, share float64) bool {
	return share > 0 && s.random(p).Float64() < share
}

// loses follows Gilbert's two states for bursts ("Capacity of a burst-noise channel", 1960).
func (s *Shaper) loses(p *Path) bool {
	switch l := &p.Link; {
	case l.Burst == 0:
		return s.happens(p, l.Loss)
	case p.losing:
		p.losing = !s.happens(p, 1/l.Burst)
	default:
		p.losing = s.happens(p, l.Loss/(1-l.Loss)/l.Burst)
	}
	return p.losing
}

func (s *Shaper) enter(p *Path, now time.Duration, packet Packet) {
	l, sent := &p.Link, now
	if s.bytes+max(fullFrame, len(packet.Data)) > s.Memory ||
		l.Rate > 0 && p.free-now > cmp.Or(l.Queue, DefaultQueue(l.Rate)) {
		p.Overflow++
		return
	}
	if l.Rate > 0 {
		sent = max(p.free, now) + Airtime(l.Rate, len(packet.Data)+packet.Size)
		p.free = sent
	}
	if packet.Size == 0 {
		packet.Data = s.keep(packet.Data)
	}
	if s.happens(p, l.Reorder) {
		if !slices.Contains(s.holding, p) {
			s.holding = append(s.holding, p)
		}
		p.held = append(p.held, heldPacket{packet, overtakers, sent + holdTime})
		return
	}
	s.push(p, sent, packet)
	for i := range p.held {
		p.held[i].left--
	}
	s.release(p, sent)
}

// release sends on what was overtaken, or has waited long enough.
func (s *Shaper) release(p *Path, now time.Duration) {
	p.held = slices.DeleteFunc(p.held, func(h heldPacket) bool {
		if h.left > 0 && h.until > now {
			return false
		}
		s.push(p, min(now, h.until), h.Packet)
		return true
	})
}

// push lets a packet travel that was sent at the given time.
func (s *Shaper) push(p *Path, sent time.Duration, packet Packet) {
	delay := float64(p.Link.Delay)
	if p.Link.Jitter > 0 {
		delay += p.jitter.sample(s.random(p), &p.Link, sent) * float64(p.Link.Jitter)
	}
	p.last = max(p.last, sent+time.Duration(min(max(0, delay), float64(2*planet.MaxDelay))))
	s.serial++
	packet.due, packet.serial = p.last, s.serial
	s.flight = append(s.flight, packet)
	heap.Fix(&s.flight, len(s.flight)-1) // heap.Push would allocate
}

// Next is when Leave has something to do.
func (s *Shaper) Next() (at time.Duration, ok bool) {
	if len(s.flight) > 0 {
		at, ok = s.flight[0].due, true
	}
	for _, p := range s.holding {
		if len(p.held) > 0 && (!ok || p.held[0].until < at) {
			at, ok = p.held[0].until, true
		}
	}
	return at, ok
}

// Nap is how long to sleep before asking Next again, when that is so far away. A CPU that has long been idle wakes
// late, in a virtual machine by some 0.15 ms; woken early, it sleeps lightly for the rest. Dense streams keep it awake.
func Nap(until time.Duration) time.Duration {
	const long, lead = time.Millisecond, 200 * time.Microsecond
	if until > long {
		return until - lead
	}
	return max(0, until)
}

// Leave returns the packets that leave by now, at most n. They are valid until its next call.
func (s *Shaper) Leave(now time.Duration, n int) []Packet {
	for _, p := range s.left {
		if len(s.spare) < maxSpare && cap(p.Data) == fullFrame {
			s.spare = append(s.spare, p.Data[:0])
		}
	}
	s.holding = slices.DeleteFunc(s.holding, func(p *Path) bool {
		s.release(p, now)
		return len(p.held) == 0
	})
	s.left = s.left[:0]
	for len(s.left) < n && len(s.flight) > 0 && s.flight[0].due <= now {
		s.left = append(s.left, s.flight[0])
		s.bytes -= cap(s.flight[0].Data)
		heap.Pop(&s.flight)
	}
	return s.left
}

// keep copies a packet into a buffer of ours.
func (s *Shaper) keep(data []byte) []byte {
	size := max(fullFrame, len(data))
	s.bytes += size
	if n := len(s.spare); n > 0 && size == fullFrame {
		buf := s.spare[n-1]
		s.spare = s.spare[:n-1]
		return append(buf, data...)
	}
	return append(make([]byte, 0, size), data...)
}

// DefaultQueue is the longest queueing delay at a rate, unless the link has its own limit.
func DefaultQueue(rate int64) time.Duration {
	return max(rateQueue, Airtime(rate, rateFrames*fullFrame))
}

// Airtime is how long a sender of the given rate needs for n bytes.
func Airtime(rate int64, n int) time.Duration {
	return time.Duration(float64(n) * 8 / float64(rate) * float64(time.Second))
}

// flight is a heap of packets, the first to leave on top. Pop hands nothing out, which would allocate.
type flight []Packet

func (f flight) Len() int      { return len(f) }
func (f flight) Swap(i, j int) { f[i], f[j] = f[j], f[i] }
func (f flight) Less(i, j int) bool {
	return f[i].due < f[j].due || f[i].due == f[j].due && f[i].serial < f[j].serial
}
func (f *flight) Push(x any) { *f = append(*f, x.(Packet)) }
func (f *flight) Pop() any {
	*f = slices.Delete(*f, len(*f)-1, len(*f))
	return nil
}
