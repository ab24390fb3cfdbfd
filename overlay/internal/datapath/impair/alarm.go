package impair

import (
	"math"
	"time"
)

// alarm wakes one goroutine.
type alarm interface {
	set(in time.Duration) // in place of the time before
	wait() bool           // false: closed
	Close() error
}

// timer is an alarm of the Go runtime.
type timer struct {
	*time.Timer
	closed chan struct{}
}

func newTimer() alarm { return timer{time.NewTimer(math.MaxInt32 * time.Second), make(chan struct{})} }

func (t timer) set(in time.Duration) { t.Reset(in) }

func (t timer) wait() bool {
	select {
	case <-t.C:
		return true
	case <-t.closed:
		return false
	}
}

func (t timer) Close() error {
	close(t.closed)
	return nil
}
