package wgfast

import (
	"hash/maphash"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/memlimit"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/fq"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

const (
	// queueMemory bounds the packets that wait, of all peers together: the default of Linux's fq_codel.
	queueMemory = 32 << 20
	// maxSealers bounds the goroutines that seal. One reader cannot feed more.
	maxSealers = 16
	// bulkSegments is the size from which a burst is worth starting another goroutine.
	bulkSegments = 32
	// workerSlice is how long a worker runs while workers have all CPUs. Go polls the network when a CPU falls idle,
	// and else only every 10 ms (sysmon in runtime/proc.go), so received packets would wait that long.
	workerSlice = time.Millisecond
)

// sender queues the packets for all peers, seals them on all CPUs, and sends those of each peer in order.
//
// The goroutine that reads the interface also seals and sends, so a packet on an idle link waits for no other.
// Workers exist only while there is a backlog. Each takes one burst at a time from the queue, together with its
// counters and its place in the order of its peer.
type sender struct {
	device   *Device
	socket   udp.Sender
	seed     maphash.Seed
	sealers  int // the reader and the workers
	counters [sendCounters]atomic.Uint64
	loaded   chan struct{} // see Device.Busy
	worker   func()        // work, made once: a function value is memory
	running  sync.WaitGroup

	mu          sync.Mutex // guards the rest, and Peer.out. Taken after Peer.mu
	queues      *fq.Scheduler[*Peer, *frame]
	workers     int
	readerWaits bool // the reader is in a read that may block
	timer       *time.Timer
	timerDue    time.Duration // 0: it is not set
	busy        []*Peer
	closed      bool
}

// egress is the sending state of a peer.
type egress struct {
	queue fq.Queue[*Peer, *frame]

	first, last  *burst // dequeued and not yet sent, in order
	bursts       int
	transmitting bool // a goroutine is sending them
	socketFull   bool
	burstLimit   int // bytes; short while the socket is the bottleneck

	noSession bool // the queue waits for one
	waited    bool // it has done so since the last dequeue
	removed   bool
	busy      bool   // it is in sender.busy
	reported  uint64 // bytes sent, at the last Device.TakeBusy
}

func newSender(d *Device) *sender {
	s := &sender{
		device: d, socket: udp.SenderOf(d.bind), seed: maphash.MakeSeed(),
		sealers: min(runtime.GOMAXPROCS(0), maxSealers), loaded: make(chan struct{}, 1),
	}
	s.queues = fq.New[*Peer](memlimit.Scale(queueMemory), s.drop)
	s.worker = s.work
	return s
}

// serve queues what the reader has read, and sends. A reader that cannot poll sends all that may leave; one that can
// sends one burst, and serve reports whether it has to come back without waiting.
func (s *sender) serve(frames []*frame, more, polls bool) (again bool) {
	s.classify(frames)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.enqueueLocked(frames)
	s.readerWaits = false
	for s.nextLocked() != nil {
		if more && s.sealers > 1 && s.queues.Memory() < s.sealers*2*fq.MaxBurst { // read ahead for the workers
			if s.workers == 0 {
				s.startWorkerLocked()
			}
			break
		}
		if s.sendBurstLocked(); polls {
			again = s.nextLocked() != nil
			break
		}
	}
	s.readerWaits = !polls
	return again
}

// inject queues frames that do not come from the reader, sends one burst, and leaves the rest to a worker.
func (s *sender) inject(frames []*frame) {
	s.classify(frames)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.enqueueLocked(frames)
	s.sendBurstLocked()
	s.wakeLocked()
}

// classify finds the peer and the flow of each frame.
func (s *sender) classify(frames []*frame) {
	var (
		last netip.Addr
		peer *Peer
	)
	for _, f := range frames {
		if to := Destination(f.packet); to != last {
			last, peer = to, s.device.routes.find(to)
		}
		if f.peer = peer; peer != nil {
			f.Flow, f.ECT = flowHash(s.seed, f.packet), trafficClass(f.packet)&udp.ECNMask != udp.NotECT
		}
	}
}

func (s *sender) enqueueLocked(frames []*frame) {
	now, mtu := s.device.now(), int(s.device.mtu.Load())
	for _, f := range frames {
		n, p := f.segments(), f.peer
		if p == nil || p.out.removed {
			s.count(dropNoRoute, n)
			f.free()
			continue
		}
		f.Value, f.Segments, f.pending, f.Memory = f, n, n, len(f.buf)+frameOverhead
		f.Size, f.LastSize = messageSize(f.segmentSize(0), mtu), messageSize(f.segmentSize(n-1), mtu)
		s.queues.Enqueue(&p.out.queue, &f.Packet, now)
		if p.out.noSession { // each new packet is a reason for a handshake
			p.out.noSession = false
			s.updateLocked(p)
		}
	}
}

// updateLocked pauses or resumes the queue of a peer. Several bursts may be on their way to the socket, unless that is
// the bottleneck: no packet can overtake them.
func (s *sender) updateLocked(p *Peer) {
	o, most := &p.out, 2*s.sealers
	if o.burstLimit < fq.MaxBurst/4 {
		most = 1
	}
	s.queues.Pause(&o.queue, o.noSession || o.socketFull || o.bursts >= most)
}

// nextLocked returns the peer whose turn it is. If a rate limit holds all back, it sets the timer.
func (s *sender) nextLocked() *Peer {
	now := s.device.now()
	q, due := s.queues.Next(now)
	if q != nil {
		return q.Peer
	}
	if due != 0 && !s.closed && (s.timerDue == 0 || due < s.timerDue) {
		if s.timerDue = due; s.timer == nil {
			s.timer = time.AfterFunc(due-now, s.expire)
		} else {
			s.timer.Reset(due - now)
		}
	}
	return nil
}

func (s *sender) expire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timerDue = 0
	s.wakeLocked()
}

// wakeLocked starts a worker if a burst may leave.
func (s *sender) wakeLocked() {
	if s.nextLocked() != nil {
		s.startWorkerLocked()
	}
}

// cpusLocked is how many CPUs the workers and the reader use.
func (s *sender) cpusLocked() int {
	if s.readerWaits {
		return s.workers
	}
	return s.workers + 1
}

func (s *sender) startWorkerLocked() {
	if !s.closed && (s.workers == 0 || s.cpusLocked() < s.sealers) {
		s.workers++
		s.running.Add(1)
		go s.worker() // ends when no burst may leave
	}
}

func (s *sender) work() {
	defer s.running.Done()
	s.mu.Lock()
	defer s.mu.Unlock()
	for end := s.device.now() + workerSlice; s.sendBurstLocked(); {
		if !s.readerWaits || s.workers < s.sealers {
			continue
		}
		if s.workers > 1 && s.device.now() > end {
			break // another worker starts the next
		}
		s.mu.Unlock()
		runtime.Gosched() // to the reader, if it has packets
		s.mu.Lock()
	}
	s.workers--
}

// sendBurstLocked dequeues, seals and sends one burst, and reports false if no queue was ready. It releases the lock
// meanwhile.
func (s *sender) sendBurstLocked() bool {
	p := s.nextLocked()
	if p == nil {
		return false
	}
	o, now, session := &p.out, s.device.now(), p.current.Load()
	if session == nil || !session.sends(now) {
		o.noSession, o.waited = true, true
		s.queues.Trim(&o.queue, maxStaged)
		s.updateLocked(p)
		s.mu.Unlock()
		p.initiate(false)
		s.mu.Lock()
		return true
	}
	b, count := s.dequeueLocked(p, session, now)
	if b == nil {
		return true
	}
	if count >= bulkSegments {
		s.wakeLocked()
	}
	s.mu.Unlock()
	filled := b.seal(int(s.device.mtu.Load()))
	p.sending(len(b.data), filled)
	s.mu.Lock()
	for _, r := range b.runs {
		r.Value.release(r.Count)
	}
	if b.sealed = true; !o.transmitting {
		if o.transmitting = true; !s.transmitLocked(p) {
			s.running.Go(func() { s.transmitRest(p) }) // ends when no sealed burst is left
		}
	}
	return true
}

// dequeueLocked gives the next burst of a peer its counters and its place. It returns nil if all was dropped.
func (s *sender) dequeueLocked(p *Peer, session *session, now time.Duration) (b *burst, count int) {
	o := &p.out
	if o.waited {
		o.waited = false
		o.queue.ResetAge(now)
	}
	b = burstPool.Get().(*burst)
	b.runs, b.full = s.queues.Dequeue(&o.queue, now, fq.Budget{Segments: maxBatch, Bytes: o.burstLimit, Overhead: p.linkOverhead()}, b.runs)
	for _, r := range b.runs {
		if count += r.Count; r.Mark {
			s.count(markedECN, r.Count)
		}
	}
	counter, ok := session.take(count)
	if !ok || count == 0 { // a restart has ended the session just now
		for _, r := range b.runs {
			s.drop(r.Value, r.Count, fq.Trimmed)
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
		if n == 2*s.sealers && !s.closed {
			return false
		}
		b := o.first
		s.mu.Unlock()
		sent := b.send(p)
		s.mu.Lock()
		switch {
		case !sent && (s.closed || o.removed):
			s.count(dropSocketClosed, len(b.messages)-b.sent)
		case !sent:
			if !o.socketFull {
				o.socketFull, o.burstLimit = true, max(min(o.burstLimit, 2*len(b.data))/2, burstStep)
				s.updateLocked(p)
			}
			return false
		case b.full && !o.socketFull:
			o.burstLimit = min(o.burstLimit+burstStep, fq.MaxBurst)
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

// burstStep is the least burstLimit, and its additive increase: a full packet. A full socket halves it.
const burstStep = 1400

// transmitRest continues transmitLocked on a goroutine that may wait, because it serves no other peer.
func (s *sender) transmitRest(p *Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for done := false; !done; s.wakeLocked() {
		if p.out.socketFull {
			s.mu.Unlock()
			s.socket.WaitWritable(p.endpoint)
			s.mu.Lock()
		}
		done = s.transmitLocked(p)
	}
}

// resume lets the queue of a peer look for a session again. With keepalive, an empty queue gets an empty packet.
func (s *sender) resume(p *Peer, keepalive bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if keepalive && p.out.queue.Len() == 0 && !p.out.removed {
		f := newFrame(0)
		f.peer, f.Flow, f.ECT = p, 0, false
		s.enqueueLocked([]*frame{f})
	}
	p.out.noSession = false
	s.updateLocked(p)
	s.wakeLocked()
}

// purge drops what waits for a peer.
func (s *sender) purge(p *Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queues.Trim(&p.out.queue, 0)
}

// remove makes sure that nothing more is queued for a peer.
func (s *sender) remove(p *Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.out.removed = true
	if p.out.busy {
		s.busy = slices.DeleteFunc(s.busy, func(other *Peer) bool { return other == p })
	}
}

// close lets the workers send what may leave now, and waits for them.
func (s *sender) close() {
	s.mu.Lock()
	s.closed = true
	if s.timer != nil {
		s.timer.Stop()
	}
	s.mu.Unlock()
	s.running.Wait()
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
