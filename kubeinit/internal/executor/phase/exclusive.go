package phase

import "sync"

// stepLock lets any number of steps run in parallel, or one step with Exclusive. Unlike
// sync.RWMutex, a waiting exclusive step does not keep others from starting: a running step
// may be waiting for their effect. A run has a finite number of steps, so the wait ends.
type stepLock struct {
	changed   *sync.Cond // its mutex guards the fields below
	shared    int        // the number of shared holders
	exclusive bool       // a step holds the lock alone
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

// share takes the lock in shared mode. It waits until no exclusive step runs.
func (l *stepLock) share() { l.when(func() bool { return !l.exclusive }, func() { l.shared++ }) }

// release gives up the caller's share.
func (l *stepLock) release() { l.when(immediately, func() { l.shared-- }) }

// upgrade makes the caller's share exclusive, as soon as no other step runs.
func (l *stepLock) upgrade() {
	l.release()
	l.when(func() bool { return !l.exclusive && l.shared == 0 }, func() { l.exclusive = true })
}

// downgrade turns the caller's exclusive hold back into a share.
func (l *stepLock) downgrade() { l.when(immediately, func() { l.exclusive, l.shared = false, 1 }) }
