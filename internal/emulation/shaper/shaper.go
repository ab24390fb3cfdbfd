// Package shaper decides whether and when packets leave an emulated link. It has no clock and no sockets: the caller
// supplies the times and the packets. Gateways and the laboratory both use it.
//
// The caller passes each packet to [Shaper.Arrive], sleeps until the time that [Shaper.Next] returns, and then sends the
// packets that [Shaper.Leave] returns. Times are durations since an origin that the caller chooses.
//
// A packet meets the properties of its link (a planet.Link) in this order: loss, duplication, the queue of a limited
// rate, reordering, and delay with jitter. A packet that is chosen for reordering is "held" while later packets overtake
// it. A packet whose time of leaving is decided is "in flight".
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
	// A reordered packet is held until this many packets have overtaken it. Three duplicate acknowledgements make TCP
	// resend (RFC 5681, section 3.2).
	overtakers = 3
	holdTime   = 10 * time.Millisecond  // the longest time for which a reordered packet is held
	rateQueue  = 100 * time.Millisecond // the default limit of the queueing delay at a limited rate
	rateFrames = 16                     // the default queue has room for this many full frames, even at a low rate
	fullFrame  = 1514                   // bytes; no buffer is smaller
	maxBytes   = 64 << 20               // the default of Shaper.Memory: 500 Mbit/s for a second
	maxSpare   = 1000                   // the most buffers that are kept for reuse
)

// Shaper holds the packets that are under way on any number of paths. It is for one goroutine.
type Shaper struct {
	// Memory bounds the buffers of the packets that are under way, in bytes.
	Memory int

	rand    *rand.Rand
	flight  flight   // the packets whose time of leaving is decided
	serial  uint64   // the last Packet.serial that was assigned
	holding []*Path  // the paths that may have held packets
	bytes   int      // the size of the buffers of the packets in flight and of the held packets
	left    []Packet // what Leave returned last; its next call reuses their buffers
	spare   [][]byte // free buffers with the capacity fullFrame
}

// New returns a Shaper whose random decisions follow from a seed.
func New(seed uint64) *Shaper { return &Shaper{Memory: maxBytes, rand: rand.New(rand.NewPCG(seed, 2))} }

// Path is one direction of a link. Its packets share a rate and keep their order, except for the packets that are held
// because of Link.Reorder. The zero value is usable.
type Path struct {
	// Link may be changed between calls; packets that are under way keep their times. The caller enforces Link.MTU.
	Link planet.Link
	// Rand, if set, replaces the Shaper's source for this path, whose loss and jitter then do not depend on other paths.
	Rand *rand.Rand

	Packets  uint64 // all packets that were passed to Arrive
	Lost     uint64 // dropped because of Link.Loss
	Overflow uint64 // dropped because the queue of the rate, or the memory of the Shaper, was full

	freeAt  time.Duration // when the sender of a limited rate will have sent everything
	lastDue time.Duration // when the path's last packet leaves; no later packet may leave earlier
	losing  bool          // the path is within a burst of losses
	held    []heldPacket  // the oldest first
	jitter  jitter
}

// Packet is a packet on its way through a Shaper or a HostLink.
type Packet struct {
	Data []byte
	Send func([]byte) // for the caller's use when the packet leaves; this package never calls it
	// ID and Size stand for a packet whose bytes stay with the caller. Such a packet has no Data, and takes no Memory.
	ID   uint64
	Size int

	due    time.Duration // when the packet leaves
	serial uint64        // orders packets that are due at the same time
}

// heldPacket is a packet that is held so that later packets overtake it.
type heldPacket struct {
	Packet
	overtakersLeft int           // how many more packets must overtake it
	until          time.Duration // when it is released in any case
}

// Arrive puts a copy of a packet on a path, unless the packet is lost or the path's queue is full. now is the time at
// which the packet came in. It may lie before the time of an earlier call, but only by a scheduling delay.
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

// happens returns true with the probability share. For a share of 0 it draws no random number.
func (s *Shaper) happens(p *Path, share float64) bool {
	return share > 0 && s.random(p).Float64() < share
}

// loses decides whether the path's next packet is lost. With Link.Burst, it follows Gilbert's model of two states
// ("Capacity of a burst-noise channel", 1960): bursts have the mean length Burst, and the overall loss is Loss.
func (s *Shaper) loses(p *Path) bool {
	switch l := &p.Link; {
	case l.Burst == 0:
		return s.happens(p, l.Loss)
	case p.losing: // A burst ends after Burst packets on average.
		p.losing = !s.happens(p, 1/l.Burst)
	default: // With this chance that a burst begins, the share Loss of all packets falls into bursts.
		p.losing = s.happens(p, l.Loss/(1-l.Loss)/l.Burst)
	}
	return p.losing
}

// enter applies the rate and the reordering of a path to a packet that was not lost. It drops the packet if the Shaper's
// memory or the path's queue is full.
func (s *Shaper) enter(p *Path, now time.Duration, packet Packet) {
	l := &p.Link
	sent := now // when the sender has sent the packet's last bit
	memoryIsFull := s.bytes+max(fullFrame, len(packet.Data)) > s.Memory
	if memoryIsFull || p.queueIsFull(now) {
		p.Overflow++
		return
	}
	if l.Rate > 0 {
		// A packet has either Data or a Size, so the sum is its length.
		sent = max(p.freeAt, now) + Airtime(l.Rate, len(packet.Data)+packet.Size)
		p.freeAt = sent
	}
	if packet.Size == 0 { // The packet has Data, whose buffer belongs to the caller.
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
		p.held[i].overtakersLeft--
	}
	s.release(p, sent)
}

// queueIsFull reports whether the path has a rate, and its queueing delay exceeds the limit.
func (p *Path) queueIsFull(now time.Duration) bool {
	return p.Link.Rate > 0 && p.freeAt-now > cmp.Or(p.Link.Queue, DefaultQueue(p.Link.Rate))
}

// release puts a held packet in flight once enough packets have overtaken it, or once it has waited for holdTime.
func (s *Shaper) release(p *Path, now time.Duration) {
	p.held = slices.DeleteFunc(p.held, func(h heldPacket) bool {
		if h.overtakersLeft > 0 && h.until > now {
			return false
		}
		s.push(p, min(now, h.until), h.Packet)
		return true
	})
}

// push puts a packet in flight that was sent at the given time. The packet is due after the link's delay and jitter, but
// not before the previous packet of its path.
func (s *Shaper) push(p *Path, sent time.Duration, packet Packet) {
	delay := float64(p.Link.Delay)
	if p.Link.Jitter > 0 {
		delay += p.jitter.sample(s.random(p), &p.Link, sent) * float64(p.Link.Jitter)
	}
	delay = min(max(0, delay), float64(2*planet.MaxDelay))
	p.lastDue = max(p.lastDue, sent+time.Duration(delay))
	s.serial++
	packet.due = p.lastDue
	packet.serial = s.serial
	s.flight = append(s.flight, packet)
	heap.Fix(&s.flight, len(s.flight)-1) // heap.Push would allocate
}

// Next returns the earliest time at which a packet is due or a held packet must be released. The caller should call Leave
// at that time. ok is false if the Shaper has no packets.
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

// SleepDuration returns how long to sleep before calling Next again, if the next packet is due after the duration until.
// A CPU that has long been idle wakes late, in a virtual machine by some 0.15 ms. SleepDuration therefore ends a long
// sleep early, and the CPU sleeps only lightly for the rest. Dense streams keep the CPU awake anyway.
func SleepDuration(until time.Duration) time.Duration {
	const long, lead = time.Millisecond, 200 * time.Microsecond
	if until > long {
		return until - lead
	}
	return max(0, until)
}

// Leave returns at most n packets that are due by now. The result and its Data are valid until the next call of Leave.
func (s *Shaper) Leave(now time.Duration, n int) []Packet {
	// The caller is done with the previous result, so its buffers can be reused.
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

// keep copies data into a spare or new buffer, and counts that buffer against Memory.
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

// flight is a heap of packets, with the packet that is due first on top. Pop returns nil, because returning the packet
// would allocate; callers read the top before they pop.
type flight []Packet

func (f flight) Len() int      { return len(f) }
func (f flight) Swap(i, j int) { f[i], f[j] = f[j], f[i] }
func (f flight) Less(i, j int) bool {
	if f[i].due != f[j].due {
		return f[i].due < f[j].due
	}
	return f[i].serial < f[j].serial
}
func (f *flight) Push(x any) { *f = append(*f, x.(Packet)) }
func (f *flight) Pop() any {
	*f = slices.Delete(*f, len(*f)-1, len(*f))
	return nil
}
