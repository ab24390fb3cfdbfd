package phase

import "sync"

// stepLock lets any number of steps run in parallel, or one step with Exclusive. Unlike
// sync.RWMutex, a waiting exclusive step does not keep others from starting: a running step
// may be waiting for their effect. A run has a finite number of steps, so the wait ends.
type stepLock struct {
	changed   *sync.Cond
	shared    int
	exclusive bool
}

func newStepLock() *stepLock { return &stepLock{changed: sync.NewCond(new(sync.Mutex))} }

// when waits for a condition and then changes the lock's state.
func (l *stepLock) when(condition func() bool, change func()) {
	l.changed.L.Lock()
	defer l.changed.L.Unlock()
	for !condition() {
		l.changed.Wait()
	}
	change()
	l.changed.Broadcast()
}

func immediately() bool { return true }

// share waits until no exclusive step runs.
func (l *stepLock) share() { l.when(func() bool { return !l.exclusive }, func() { l.shared++ }) }

func (l *stepLock) release() { l.when(immediately, func() { l.shared-- }) }

// upgrade makes the caller's share exclusive, as soon as no other step runs.
func (l *stepLock) upgrade() {
	l.release()
	l.when(func() bool { return !l.exclusive && l.shared == 0 }, func() { l.exclusive = true })
}

func (l *stepLock) downgrade() { l.when(immediately, func() { l.exclusive, l.shared = false, 1 }) }
