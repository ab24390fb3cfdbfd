package wgfast

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// These are the timer constants of section 6 of the paper.
const (
	rekeyTimeout     = 5 * time.Second
	rekeyAttemptTime = 90 * time.Second
	keepaliveTimeout = 10 * time.Second
	// rekeyJitter keeps two peers from retransmitting at the same time (section 6.1).
	rekeyJitter = 334 * time.Millisecond
	// eraseAfter is when all keys of a silent peer are erased (section 6.3).
	eraseAfter = 3 * rejectAfterTime
	// maxRetransmissions is the number of retransmissions that fit into rekeyAttemptTime.
	maxRetransmissions = int32(rekeyAttemptTime / rekeyTimeout)
)

// timerID names one of the timers of a peer.
type timerID int

const (
	retransmitTimer   timerID = iota // an initiation got no response (section 6.4)
	keepaliveTimer                   // data was received, and nothing was sent since (section 6.5)
	newHandshakeTimer                // data was sent, and nothing was received since (section 6.5)
	eraseKeysTimer                   // no new session was created for eraseAfter (section 6.3)
	timerCount
)

// timers multiplexes the timers of a peer onto one runtime timer. The data path sets and clears timers for every burst,
// so that must be cheap: it usually costs one atomic store of a deadline. The runtime timer is moved only if a deadline
// is earlier than its scheduled time. The runtime timer may therefore fire before any deadline has passed, and is then
// scheduled for the next deadline.
type timers struct {
	deadlines [timerCount]atomic.Int64 // on the clock of the device; 0 if the timer is not set
	next      atomic.Int64             // when the runtime timer fires; 0 if it is not scheduled

	mu      sync.Mutex // guards timer and stopped, and setting next to anything but 0
	timer   *time.Timer
	stopped bool
	running sync.Mutex // held while expired timers are handled
}

// set makes a timer expire after delay. callback is the function of the runtime timer, and must call runExpired.
func (t *timers) set(id timerID, now, delay time.Duration, callback func()) {
	at := int64(now + delay)
	t.deadlines[id].Store(at)
	if next := t.next.Load(); next == 0 || at < next {
		t.schedule(now, at, callback)
	}
}

// clear cancels a timer. The runtime timer stays scheduled.
func (t *timers) clear(id timerID) {
	if t.deadlines[id].Load() != 0 { // saves an atomic write for a timer that is not set
		t.deadlines[id].Store(0)
	}
}

func (t *timers) isSet(id timerID) bool { return t.deadlines[id].Load() != 0 }

// schedule makes the runtime timer fire at the given time, unless an earlier time is scheduled.
func (t *timers) schedule(now time.Duration, at int64, callback func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	next := t.next.Load()
	firesInTime := next != 0 && next <= at
	if t.stopped || firesInTime {
		return
	}
	t.next.Store(at)
	if t.timer == nil {
		t.timer = time.AfterFunc(time.Duration(at)-now, callback)
		return
	}
	t.timer.Reset(time.Duration(at) - now)
}

// runExpired handles the expired timers, and schedules the runtime timer for the next deadline.
func (t *timers) runExpired(now func() time.Duration, handle func(timerID), callback func()) {
	t.running.Lock()
	defer t.running.Unlock()
	t.next.Store(0) // before the deadlines are read, so that a concurrent set schedules the runtime timer
	at := now()
	for id := range timerCount {
		due := t.deadlines[id].Load()
		expired := due != 0 && due <= int64(at)
		if expired && t.deadlines[id].CompareAndSwap(due, 0) { // the swap fails if the timer was just set or cleared
			handle(id)
		}
	}
	earliest := int64(0)
	for id := range timerCount {
		if due := t.deadlines[id].Load(); due != 0 && (earliest == 0 || due < earliest) {
			earliest = due
		}
	}
	if earliest != 0 {
		t.schedule(now(), earliest, callback)
	}
}

// stop clears all timers and waits for a running handler. A handler must not call stop.
func (t *timers) stop() {
	t.mu.Lock()
	t.stopped = true
	if t.timer != nil {
		t.timer.Stop()
	}
	t.mu.Unlock()
	t.running.Lock()
	defer t.running.Unlock()
	for id := range timerCount {
		t.deadlines[id].Store(0)
	}
	t.next.Store(0)
}

func jitter() time.Duration { return rand.N(rekeyJitter) }
