package netstack

import (
	"sync"
	"time"
)

// deadline is the read or the write deadline of a socket. The zero value is none.
type deadline struct {
	mu         sync.Mutex // guards the rest
	timer      *time.Timer
	generation uint64        // counts the calls of set, so that an outdated timer that still fires does nothing
	expired    chan struct{} // closed when the deadline has passed
}

// set moves the deadline, also for calls that wait already. The zero time means none.
func (d *deadline) set(t time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.generation++
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
	if d.expired == nil || isDone(d.expired) {
		d.expired = make(chan struct{})
	}
	left := time.Until(t)
	generation := d.generation
	switch {
	case t.IsZero(): // There is no deadline.
	case left <= 0:
		close(d.expired)
	default:
		d.timer = time.AfterFunc(left, func() { d.expire(generation) })
	}
}

// expire marks the deadline as passed, unless set was called again after it started the timer of this generation.
func (d *deadline) expire(generation uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.generation == generation {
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
