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
// The goroutine that brings packets also sends them, so a packet on an idle link waits for no other goroutine.
// If more bursts are ready than that goroutine sends, the Sender starts workers, which are goroutines that only send.
// A worker ends when no burst may leave. If a rate limit is the reason, a timer starts the next worker.
type Sender struct {
	CPUs int // the most CPUs that the interface's reader and the workers use together; set before use
	// OneFlow puts all packets for a Destination into one flow queue; set before use. A repeatable simulation needs that,
	// because random ports and the random key of FlowHash decide which flows share a queue.
	OneFlow bool

	began   time.Time                 // the origin of Now
	worker  func()                    // the method value s.work, stored so that starting a worker does not allocate it
	running sync.WaitGroup            // the workers, and the goroutines of Go
	limited atomic.Bool               // SetRate has set a limit
	drops   [fq.Trimmed]atomic.Uint64 // dropped segments by fq.Reason, without fq.Trimmed
	marks   atomic.Uint64

	sync.Mutex  // guards the rest, and every Queue
	Queues      *fq.Scheduler[Destination, Packet]
	workers     int
	readerWaits bool          // the reader of the interface is in a read that may block
	timer       *time.Timer   // starts a worker when a rate limit allows the next burst
	timerDue    time.Duration // when timer fires; 0 if it is not set
	closed      bool
}

// NewSender returns a Sender without a rate limit.
func NewSender() *Sender {
	s := &Sender{CPUs: min(runtime.GOMAXPROCS(0), maxCPUs), began: time.Now()}
	s.worker = s.work
	s.Queues = fq.New[Destination](memlimit.Scale(queueMemory), func(p Packet, segments int, why fq.Reason) {
		if why != fq.Trimmed { // only the Destination that trims knows the reason for such a drop
			s.drops[why].Add(uint64(segments))
		}
		p.Drop(segments, why)
	})
	return s
}

// Now is the clock of the queues. It never returns 0, which stands for "no time".
func (s *Sender) Now() time.Duration { return time.Since(s.began) + 1 }

// Counters returns the drops by reason, and the ECN marks. The names are stable: docs/reference/metrics.md explains them.
func (s *Sender) Counters() (byName map[string]uint64, drops, marks uint64) {
	codel := s.drops[fq.Congested].Load()
	overflow := s.drops[fq.Overflow].Load()
	expired := s.drops[fq.Expired].Load()
	marks = s.marks.Load()
	byName = map[string]uint64{"codel": codel, "overflow": overflow, "expired": expired, "ecn_marked": marks}
	return byName, codel + overflow + expired, marks
}

// SetRate limits all queues together, in bits a second with the overhead of the underlay. 0 removes the limit.
func (s *Sender) SetRate(rate int64) {
	s.Lock()
	defer s.Unlock()
	s.limited.Store(rate > 0)
	s.Queues.SetRate(rate)
	s.WakeLocked()
}

// ServeLocked sends on the goroutine that reads the interface, after that reader has queued packets.
//
// more says that further packets wait in the interface. While the backlog is below two bursts for each CPU, the reader
// then leaves the sending to the workers, and goes back to reading.
//
// polls says that the reader can read without blocking. Such a reader sends only one burst. The result again tells that
// reader to come back without waiting for packets, because another burst is ready.
// A reader that cannot poll sends all bursts that are ready, because its next read may block.
func (s *Sender) ServeLocked(more, polls bool) (again bool) {
	s.readerWaits = false
	for s.nextLocked(s.Now()) != nil {
		readAhead := more && s.CPUs > 1 && s.Queues.Memory() < s.CPUs*2*fq.MaxBurst
		if readAhead {
			if s.workers == 0 {
				s.startWorkerLocked()
			}
			break
		}
		s.sendBurstLocked()
		if polls {
			again = s.nextLocked(s.Now()) != nil
			break
		}
	}
	s.readerWaits = !polls
	return again
}

// SendLocked sends one burst, and leaves the rest to a worker. Goroutines other than the interface's reader call it after
// they have queued packets.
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
// a limit has ended the burst. segments is 0 if all queued packets were dropped.
func (s *Sender) DequeueLocked(
	q *Queue, now time.Duration, limit BurstLimit, overhead int, runs []fq.Run[Packet],
) (_ []fq.Run[Packet], segments int, full bool) {
	runs, full = s.Queues.Dequeue(q, now, fq.Budget{Segments: maxSegments, Bytes: int(limit), Overhead: overhead}, runs)
	for _, r := range runs {
		segments += r.Count
		if r.Mark {
			s.marks.Add(1)
		}
	}
	return runs, segments, full
}

// Go runs f on a goroutine for which Close waits. f must end soon after ClosedLocked has become true.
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

// nextLocked returns the Destination whose turn it is, or nil. If rate limits hold back all queues, it sets the timer.
func (s *Sender) nextLocked(now time.Duration) Destination {
	q, due := s.Queues.Next(now)
	if q != nil {
		return q.Peer
	}
	if due == 0 || s.closed {
		return nil
	}
	if s.timerDue == 0 || due < s.timerDue {
		s.timerDue = due
		if s.timer == nil {
			s.timer = time.AfterFunc(due-now, s.expire)
		} else {
			s.timer.Reset(due - now)
		}
	}
	return nil
}

// expire runs when the timer fires.
func (s *Sender) expire() {
	s.Lock()
	defer s.Unlock()
	s.timerDue = 0
	s.WakeLocked()
}

// sendBurstLocked lets the next Destination send one burst. It reports false if no queue was ready.
func (s *Sender) sendBurstLocked() bool {
	now := s.Now()
	d := s.nextLocked(now)
	if d != nil {
		d.SendBurstLocked(now)
	}
	return d != nil
}

// startWorkerLocked starts a worker if there is none, or if a CPU is free. The reader occupies a CPU unless it waits.
func (s *Sender) startWorkerLocked() {
	if s.closed {
		return
	}
	busyCPUs := s.workers
	if !s.readerWaits {
		busyCPUs++
	}
	if s.workers == 0 || busyCPUs < s.CPUs {
		s.workers++
		s.running.Add(1)
		go s.worker() // ends when no burst may leave
	}
}

// work is a worker. It sends bursts until no queue is ready.
//
// Workers must not starve the reader. While they occupy all CPUs and the reader waits for packets, a worker therefore
// yields after each burst. After workerSlice the worker ends, unless it is the only worker, so that a CPU falls idle and
// Go polls the network.
func (s *Sender) work() {
	defer s.running.Done()
	s.Lock()
	defer s.Unlock()
	sliceEnd := s.Now() + workerSlice
	for s.sendBurstLocked() {
		readerNeedsCPU := s.readerWaits && s.workers >= s.CPUs
		if !readerNeedsCPU {
			continue
		}
		if s.workers > 1 && s.Now() > sliceEnd {
			break // one of the remaining workers starts a replacement
		}
		s.Unlock()
		runtime.Gosched() // to the reader, if it has packets
		s.Lock()
	}
	s.workers--
}

// BurstLimit is the most bytes of a burst. A burst that has left the queue delays all later packets, also urgent packets.
// The limit therefore shrinks while the socket is the bottleneck, and grows again while the socket has room (AIMD).
type BurstLimit int

// burstStep is the least BurstLimit, and its additive increase: a full packet.
const burstStep = 1400

// Decrease halves the limit after a burst of so many bytes has found the socket full. The new limit is no larger than
// that burst, and at least burstStep.
func (l *BurstLimit) Decrease(bytes int) { *l = max(min(*l, BurstLimit(2*bytes))/2, burstStep) }

// Increase raises the limit after the socket has taken a full burst.
func (l *BurstLimit) Increase() { *l = min(*l+burstStep, fq.MaxBurst) }
