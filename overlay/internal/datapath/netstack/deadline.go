package netstack

import (
	"sync"
	"time"
)

// deadline is the read or the write deadline of a socket. The zero value is none.
type deadline struct {
	mu      sync.Mutex // guards the rest
	timer   *time.Timer
	number  uint64 // of the last set: a timer that Stop came too late for does nothing
	expired chan struct{}
}

// set moves the deadline, also for calls that wait already. The zero time means none.
func (d *deadline) set(t time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.number++; d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
	if d.expired == nil || isDone(d.expired) {
		d.expired = make(chan struct{})
	}
	switch left, number := time.Until(t), d.number; {
	case t.IsZero():
	case left <= 0:
		close(d.expired)
	default:
		d.timer = time.AfterFunc(left, func() { d.expire(number) })
	}
}

func (d *deadline) expire(number uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.number == number {
		close(d.expired)
	}
}

// done returns a channel that is closed when the deadline has passed.
func (d *deadline) done() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.expired == nil {
		d.expired = make(chan struct{})
	}
	return d.expired
}
