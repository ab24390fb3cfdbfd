package impair

import (
	"math"
	"time"
)

// alarm is a timer for which one goroutine waits.
type alarm interface {
	set(in time.Duration) // schedules the alarm, and replaces an earlier schedule
	wait() bool           // blocks until the alarm fires; returns false once the alarm is closed
	Close() error
}

// timer is an alarm that uses a timer of the Go runtime.
type timer struct {
	*time.Timer
	closed chan struct{}
}

// newTimer returns an alarm that is not set: its initial duration is decades.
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
