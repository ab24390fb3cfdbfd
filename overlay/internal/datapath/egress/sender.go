package egress

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/memlimit"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/fq"
)

const (
	// queueMemory bounds the packets that wait, of all queues together: the default of Linux's fq_codel.
	queueMemory = 32 << 20
	// maxCPUs bounds the goroutines that send. One reader cannot feed more.
	maxCPUs = 16
	// workerSlice is how long a worker runs while workers have all CPUs. Go polls the network when a CPU falls idle,
	// and else only every 10 ms (sysmon in runtime/proc.go), so received packets would wait that long.
	workerSlice = time.Millisecond
	// maxSegments bounds a burst: the batch size of the sockets.
	maxSegments = 128
)

// Destination is the owner of a Queue.
type Destination interface {
	// SendBurstLocked dequeues and sends one burst, or pauses the queue. It may release the Sender's lock meanwhile.
	SendBurstLocked(now time.Duration)
}

// Packet is what waits in a Queue.
type Packet interface {
	// Drop is called under the Sender's lock for segments that will not be sent.
	Drop(segments int, why fq.Reason)
}

// Queue has the flows of one Destination.
type Queue = fq.Queue[Destination, Packet]

// Sender decides which Destination sends next. Methods whose names end in Locked need its lock; the others are safe for
// concurrent use.
//
// The goroutine that brings packets also sends them, so a packet on an idle link waits for no other goroutine. Workers
// exist only while there is a backlog.
type Sender struct {
	CPUs int // that the reader and the workers use at most; set before use
	// OneFlow puts all packets for a Destination into one flow queue; set before use. A repeatable simulation needs that,
	// because random ports and the random key of FlowHash decide which flows share a queue.
	OneFlow bool

	began   time.Time
	worker  func() // work, made once: a function value is memory
	running sync.WaitGroup
	limited atomic.Bool // SetRate has set a limit
	drops   [fq.Trimmed]atomic.Uint64
	marks   atomic.Uint64

	sync.Mutex  // guards the rest, and every Queue
	Queues      *fq.Scheduler[Destination, Packet]
	workers     int
	readerWaits bool // the reader of the interface is in a read that may block
	timer       *time.Timer
	timerDue    time.Duration // 0: it is not set
	closed      bool
}

// NewSender returns a Sender without a rate limit.
func NewSender() *Sender {
	s := &Sender{CPUs: min(runtime.GOMAXPROCS(0), maxCPUs), began: time.Now()}
	s.worker = s.work
	s.Queues = fq.New[Destination](memlimit.Scale(queueMemory), func(p Packet, segments int, why fq.Reason) {
		if why != fq.Trimmed { // the Destination that trims knows why
			s.drops[why].Add(uint64(segments))
		}
		p.Drop(segments, why)
	})
	return s
}

// Now is the clock of the queues.
func (s *Sender) Now() time.Duration { return time.Since(s.began) + 1 }

// Counters returns the drops by reason, and the ECN marks. The names are stable: docs/reference/queueing.md explains them.
func (s *Sender) Counters() (byName map[string]uint64, drops, marks uint64) {
	codel, overflow, expired, marks := s.drops[fq.Congested].Load(), s.drops[fq.Overflow].Load(), s.drops[fq.Expired].Load(), s.marks.Load()
	return map[string]uint64{"codel": codel, "overflow": overflow, "expired": expired, "ecn_marked": marks}, codel + overflow + expired, marks
}

// SetRate limits all queues together, in bits a second with the overhead of the underlay. 0 removes the limit.
func (s *Sender) SetRate(rate int64) {
	s.Lock()
	defer s.Unlock()
	s.limited.Store(rate > 0)
	s.Queues.SetRate(rate)
	s.WakeLocked()
}

// ServeLocked sends for the reader of the interface, which has queued packets; more says that further ones wait there.
// A reader that cannot poll sends all that may leave. One that can sends one burst, and again says whether it has to
// come back without waiting.
func (s *Sender) ServeLocked(more, polls bool) (again bool) {
	s.readerWaits = false
	for s.nextLocked(s.Now()) != nil {
		if more && s.CPUs > 1 && s.Queues.Memory() < s.CPUs*2*fq.MaxBurst { // read ahead for the workers
			if s.workers == 0 {
				s.startWorkerLocked()
			}
			break
		}
		if s.sendBurstLocked(); polls {
			again = s.nextLocked(s.Now()) != nil
			break
		}
	}
	s.readerWaits = !polls
	return again
}

// SendLocked is ServeLocked for other goroutines: it sends one burst, and leaves the rest to a worker.
func (s *Sender) SendLocked() {
	s.sendBurstLocked()
	s.WakeLocked()
}

// WakeLocked starts a worker if a burst may leave.
func (s *Sender) WakeLocked() {
	if s.nextLocked(s.Now()) != nil {
		s.startWorkerLocked()
	}
}

// DequeueLocked appends the next burst of q to runs. overhead is what the underlay adds to each segment. full says that
// a limit has ended the burst. There are no segments if all were dropped.
func (s *Sender) DequeueLocked(q *Queue, now time.Duration, limit BurstLimit, overhead int, runs []fq.Run[Packet]) (_ []fq.Run[Packet], segments int, full bool) {
	runs, full = s.Queues.Dequeue(q, now, fq.Budget{Segments: maxSegments, Bytes: int(limit), Overhead: overhead}, runs)
	for _, r := range runs {
		if segments += r.Count; r.Mark {
			s.marks.Add(1)
		}
	}
	return runs, segments, full
}

// Go runs f, which must end soon after ClosedLocked has become true.
func (s *Sender) Go(f func()) { s.running.Go(f) }

// ClosedLocked reports whether Close was called.
func (s *Sender) ClosedLocked() bool { return s.closed }

// Close lets the workers send what may leave now, and waits for them. Idempotent.
func (s *Sender) Close() {
	s.Lock()
	s.closed = true
	if s.timer != nil {
		s.timer.Stop()
	}
	s.Unlock()
	s.running.Wait()
}

// nextLocked returns the Destination whose turn it is. If a rate limit holds all back, it sets the timer.
func (s *Sender) nextLocked(now time.Duration) Destination {
	q, due := s.Queues.Next(now)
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

func (s *Sender) expire() {
	s.Lock()
	defer s.Unlock()
	s.timerDue = 0
	s.WakeLocked()
}

// sendBurstLocked reports false if no queue was ready.
func (s *Sender) sendBurstLocked() bool {
	now := s.Now()
	d := s.nextLocked(now)
	if d != nil {
		d.SendBurstLocked(now)
	}
	return d != nil
}

func (s *Sender) startWorkerLocked() {
	cpus := s.workers
	if !s.readerWaits {
		cpus++
	}
	if !s.closed && (s.workers == 0 || cpus < s.CPUs) {
		s.workers++
		s.running.Add(1)
		go s.worker() // ends when no burst may leave
	}
}

func (s *Sender) work() {
	defer s.running.Done()
	s.Lock()
	defer s.Unlock()
	for end := s.Now() + workerSlice; s.sendBurstLocked(); {
		if !s.readerWaits || s.workers < s.CPUs {
			continue
		}
		if s.workers > 1 && s.Now() > end {
			break // another worker starts the next
		}
		s.Unlock()
		runtime.Gosched() // to the reader, if it has packets
		s.Lock()
	}
	s.workers--
}

// BurstLimit is the most bytes of a burst. It is short while the socket is the bottleneck, because no packet can overtake
// a burst that has left the queue.
type BurstLimit int

// burstStep is the least BurstLimit, and its additive increase: a full packet.
const burstStep = 1400

// Decrease halves the limit after a burst of so many bytes has found the socket full.
func (l *BurstLimit) Decrease(bytes int) { *l = max(min(*l, BurstLimit(2*bytes))/2, burstStep) }

// Increase raises the limit after the socket has taken a full burst.
func (l *BurstLimit) Increase() { *l = min(*l+burstStep, fq.MaxBurst) }
