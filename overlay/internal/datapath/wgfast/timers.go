package wgfast

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// Times of section 6 of the paper.
const (
	rekeyTimeout     = 5 * time.Second
	rekeyAttemptTime = 90 * time.Second
	keepaliveTimeout = 10 * time.Second
	// rekeyJitter keeps two peers from repeating at the same time (section 6.1).
	rekeyJitter = 334 * time.Millisecond
	// eraseAfter is when all keys of a silent peer are erased (section 6.3).
	eraseAfter = 3 * rejectAfterTime
	// maxAttempts are repetitions within rekeyAttemptTime.
	maxAttempts = int32(rekeyAttemptTime / rekeyTimeout)
)

// alarm is one of the timers of a peer.
type alarm int

const (
	repeatHandshake  alarm = iota // no response came (section 6.4)
	passiveKeepalive              // we have heard and had nothing to say (section 6.5)
	silence                       // we have sent and heard nothing (section 6.5)
	eraseKeys                     // section 6.3
	alarms
)

// timers are the alarms of a peer, behind one timer of the runtime. To set or to
// clear one costs a store: the timer may ring too early and then looks when it is
// needed next.
type timers struct {
	due  [alarms]atomic.Int64 // on the clock of the device; 0: not set
	next atomic.Int64         // when the timer rings; 0: it does not

	mu      sync.Mutex // guards the two below, and setting next to anything but 0
	timer   *time.Timer
	stopped bool
	running sync.Mutex // held while alarms are handled
}

func (t *timers) set(a alarm, now, in time.Duration, ring func()) {
	at := int64(now + in)
	t.due[a].Store(at)
	if next := t.next.Load(); next == 0 || at < next {
		t.wind(now, at, ring)
	}
}

func (t *timers) clear(a alarm) {
	if t.due[a].Load() != 0 {
		t.due[a].Store(0)
	}
}

func (t *timers) isSet(a alarm) bool { return t.due[a].Load() != 0 }

// wind makes the timer ring at a time, unless it rings before.
func (t *timers) wind(now time.Duration, at int64, ring func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if next := t.next.Load(); t.stopped || next != 0 && next <= at {
		return
	}
	t.next.Store(at)
	if t.timer == nil {
		t.timer = time.AfterFunc(time.Duration(at)-now, ring)
		return
	}
	t.timer.Reset(time.Duration(at) - now)
}

// ring handles what is due and winds the timer again.
func (t *timers) ring(now func() time.Duration, handle func(alarm), ring func()) {
	t.running.Lock()
	defer t.running.Unlock()
	t.next.Store(0) // before due is read: a goroutine that sets an alarm now resets the timer
	at := now()
	for a := range alarms {
		if due := t.due[a].Load(); due != 0 && due <= int64(at) && t.due[a].CompareAndSwap(due, 0) {
			handle(a)
		}
	}
	first := int64(0)
	for a := range alarms {
		if due := t.due[a].Load(); due != 0 && (first == 0 || due < first) {
			first = due
		}
	}
	if first != 0 {
		t.wind(now(), first, ring)
	}
}

// stop clears all alarms and waits for those that are being handled. Not to be
// called by those.
func (t *timers) stop() {
	t.mu.Lock()
	t.stopped = true
	if t.timer != nil {
		t.timer.Stop()
	}
	t.mu.Unlock()
	t.running.Lock()
	defer t.running.Unlock()
	for a := range alarms {
		t.due[a].Store(0)
	}
	t.next.Store(0)
}

func jitter() time.Duration { return rand.N(rekeyJitter) }
