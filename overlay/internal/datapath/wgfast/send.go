package wgfast

import (
	"hash/maphash"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/fq"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// bulkSegments is the size from which a burst is worth starting another goroutine.
const bulkSegments = 32

// sender queues the packets for all peers, seals them on all CPUs, and sends those of each peer in order. A goroutine takes
// one burst at a time from the queue, together with its counters and its place in the order of its peer.
type sender struct {
	*egress.Sender // its lock guards busy and Peer.out, and is taken after Peer.mu

	device   *Device
	socket   udp.Sender
	seed     maphash.Seed
	counters [sendCounters]atomic.Uint64
	loaded   chan struct{} // see Device.Busy
	busy     []*Peer
}

// sendState is the sending state of a peer.
type sendState struct {
	queue egress.Queue

	first, last  *burst // dequeued and not yet sent, in order
	bursts       int
	transmitting bool // a goroutine is sending them
	socketFull   bool
	burstLimit   egress.BurstLimit

	noSession bool // the queue waits for one
	waited    bool // it has done so since the last dequeue
	removed   bool
	busy      bool   // it is in sender.busy
	reported  uint64 // bytes sent, at the last Device.TakeBusy
}

func newSender(d *Device, queues *egress.Sender) *sender {
	return &sender{Sender: queues, device: d, socket: udp.SenderOf(d.bind), seed: maphash.MakeSeed(), loaded: make(chan struct{}, 1)}
}

// serve queues what the reader has read, and sends; see egress.Sender.ServeLocked.
func (s *sender) serve(frames []*frame, more, polls bool) (again bool) {
	s.classify(frames)
	s.Lock()
	defer s.Unlock()
	s.enqueueLocked(frames)
	return s.ServeLocked(more, polls)
}

// inject queues frames that do not come from the reader, and sends.
func (s *sender) inject(frames []*frame) {
	s.classify(frames)
	s.Lock()
	defer s.Unlock()
	s.enqueueLocked(frames)
	s.SendLocked()
}

// classify finds the peer and the flow of each frame.
func (s *sender) classify(frames []*frame) {
	var (
		last netip.Addr
		peer *Peer
	)
	for _, f := range frames {
		if to := Destination(f.packet); to != last {
			if last, peer = to, s.device.routes.find(to); peer == nil && s.device.noRoute != nil {
				s.device.noRoute(to)
			}
		}
		if f.peer = peer; peer != nil {
			f.Flow, f.ECT = egress.FlowHash(s.seed, f.packet), trafficClass(f.packet)&udp.ECNMask != udp.NotECT
		}
	}
}

func (s *sender) enqueueLocked(frames []*frame) {
	now, mtu := s.Now(), int(s.device.mtu.Load())
	for _, f := range frames {
		n, p := f.segments(), f.peer
		if p == nil || p.out.removed {
			s.count(dropNoRoute, n)
			f.free()
			continue
		}
		f.Value, f.Segments, f.pending, f.Memory = f, n, n, len(f.buf)+frameOverhead
		f.Size, f.LastSize = messageSize(f.segmentSize(0), mtu), messageSize(f.segmentSize(n-1), mtu)
		s.Queues.Enqueue(&p.out.queue, &f.Packet, now)
		if p.out.noSession { // each new packet is a reason for a handshake
			p.out.noSession = false
			s.updateLocked(p)
		}
	}
}

// updateLocked pauses or resumes the queue of a peer. Several bursts may be on their way to the socket, unless that is
// the bottleneck: no packet can overtake them.
func (s *sender) updateLocked(p *Peer) {
	o, most := &p.out, 2*s.CPUs
	if o.burstLimit < fq.MaxBurst/4 {
		most = 1
	}
	s.Queues.Pause(&o.queue, o.noSession || o.socketFull || o.bursts >= most)
}

// SendBurstLocked dequeues, seals and sends one burst. It implements egress.Destination.
func (p *Peer) SendBurstLocked(now time.Duration) {
	s, o, session := p.device.sender, &p.out, p.current.Load()
	if session == nil || !session.sends(s.device.now()) {
		o.noSession, o.waited = true, true
		s.Queues.Trim(&o.queue, maxStaged)
		s.updateLocked(p)
		s.Unlock()
		p.initiate(false)
		s.Lock()
		return
	}
	b, count := s.dequeueLocked(p, session, now)
	if b == nil {
		return
	}
	if count >= bulkSegments {
		s.WakeLocked()
	}
	s.Unlock()
	filled := b.seal(int(s.device.mtu.Load()))
	p.sending(len(b.data), filled)
	s.Lock()
	for _, r := range b.runs {
		r.Value.(*frame).release(r.Count)
	}
	if b.sealed = true; !o.transmitting {
		if o.transmitting = true; !s.transmitLocked(p) {
			s.Go(func() { s.transmitRest(p) }) // ends when no sealed burst is left
		}
	}
}

// dequeueLocked gives the next burst of a peer its counters and its place. It returns nil if all was dropped.
func (s *sender) dequeueLocked(p *Peer, session *session, now time.Duration) (b *burst, count int) {
	o := &p.out
	if o.waited {
		o.waited = false
		o.queue.ResetAge(now)
	}
	b = burstPool.Get().(*burst)
	b.runs, count, b.full = s.DequeueLocked(&o.queue, now, o.burstLimit, p.linkOverhead(), b.runs)
	counter, ok := session.take(count)
	if !ok || count == 0 { // a restart has ended the session just now
		for _, r := range b.runs {
			r.Value.Drop(r.Count, fq.Trimmed)
		}
		b.free()
		return nil, 0
	}
	b.session, b.counter = session, counter
	if o.first == nil {
		o.first = b
	} else {
		o.last.next = b
	}
	o.last = b
	o.bursts++
	s.updateLocked(p)
	s.noteBusyLocked(p)
	return b, count
}

// transmitLocked sends the sealed bursts at the head of a peer's order, and releases the lock meanwhile. It reports
// false if it leaves some: the socket is full, or other goroutines seal faster than it sends.
func (s *sender) transmitLocked(p *Peer) (done bool) {
	o := &p.out
	for n := 0; o.first != nil && o.first.sealed; n++ {
		if n == 2*s.CPUs && !s.ClosedLocked() {
			return false
		}
		b := o.first
		s.Unlock()
		sent := b.send(p)
		s.Lock()
		switch {
		case !sent && (s.ClosedLocked() || o.removed):
			s.count(dropSocketClosed, len(b.messages)-b.sent)
		case !sent:
			if !o.socketFull {
				o.socketFull = true
				o.burstLimit.Decrease(len(b.data))
				s.updateLocked(p)
			}
			return false
		case b.full && !o.socketFull:
			o.burstLimit.Increase()
		}
		if o.first = b.next; o.first == nil {
			o.last = nil
		}
		o.bursts--
		b.free()
		s.updateLocked(p)
	}
	o.transmitting, o.socketFull = false, false
	s.updateLocked(p)
	return true
}

// transmitRest continues transmitLocked on a goroutine that may wait, because it serves no other peer.
func (s *sender) transmitRest(p *Peer) {
	s.Lock()
	defer s.Unlock()
	for done := false; !done; s.WakeLocked() {
		if p.out.socketFull {
			s.Unlock()
			s.socket.WaitWritable(p.endpoint)
			s.Lock()
		}
		done = s.transmitLocked(p)
	}
}

// resume lets the queue of a peer look for a session again. With keepalive, an empty queue gets an empty packet.
func (s *sender) resume(p *Peer, keepalive bool) {
	s.Lock()
	defer s.Unlock()
	if keepalive && p.out.queue.Len() == 0 && !p.out.removed {
		f := newFrame(0)
		f.peer, f.Flow, f.ECT = p, 0, false
		s.enqueueLocked([]*frame{f})
	}
	p.out.noSession = false
	s.updateLocked(p)
	s.WakeLocked()
}

// purge drops what waits for a peer.
func (s *sender) purge(p *Peer) {
	s.Lock()
	defer s.Unlock()
	s.Queues.Trim(&p.out.queue, 0)
}

// remove makes sure that nothing more is queued for a peer.
func (s *sender) remove(p *Peer) {
	s.Lock()
	defer s.Unlock()
	p.out.removed = true
	if p.out.busy {
		s.busy = slices.DeleteFunc(s.busy, func(other *Peer) bool { return other == p })
	}
}

// keepalive sends an empty packet if nothing else waits. It begins a handshake if there is no session.
func (p *Peer) keepalive() { p.device.sender.resume(p, true) }

// flush sends what waits, or begins a handshake for it.
func (p *Peer) flush() { p.device.sender.resume(p, false) }

// sending notes transport messages that are about to leave; filled if there is a packet in one.
func (p *Peer) sending(bytes int, filled bool) {
	p.tx.Add(uint64(bytes))
	p.timers.clear(passiveKeepalive)
	if filled && !p.timers.isSet(silence) {
		p.set(silence, keepaliveTimeout+rekeyTimeout+jitter())
	}
}

// linkOverhead is how many bytes the underlay adds to a message, if the endpoint knows.
func (p *Peer) linkOverhead() int {
	if e, ok := p.endpoint.(interface{ Overhead() int }); ok {
		return e.Overhead()
	}
	return 0
}
