// Package codel is the control law of CoDel (RFC 8289). It reads no clock.
package codel

import (
	"math"
	"time"
)

// The defaults of CoDel (RFC 8289, sections 4.2 and 4.3).
const (
	Target   = 5 * time.Millisecond
	Interval = 100 * time.Millisecond
)

// State is the AQM state of one queue (RFC 8289, section 5). The zero value is ready.
type State struct {
	above      bool // the delay is above the target
	aboveSince time.Duration
	dropping   bool
	lastDue    time.Duration // of the last signal
	count      int
	lastCount  int
}

// Signals reports whether the packet at the head of the queue is to be dropped or marked. It has waited for delay;
// last says that no other is behind it. interval should exceed the RTT of its flow, and may differ from packet to packet.
func (c *State) Signals(now, delay, target, interval time.Duration, last bool) bool {
	switch {
	case delay < target || last:
		c.above, c.dropping = false, false
		return false
	case !c.above:
		c.above, c.aboveSince = true, now
		return false
	case now-c.aboveSince < interval:
		return false
	}
	due := c.lastDue + time.Duration(float64(interval)/math.Sqrt(float64(max(c.count, 1))))
	switch {
	case !c.dropping:
		recent := c.count - c.lastCount
		if c.count = 1; recent > 1 && now-due < 16*interval {
			c.count = recent
		}
		c.dropping, c.lastCount, due = true, c.count, now
	case now < due:
		return false
	default:
		c.count++
	}
	c.lastDue = max(due, now-target) // after a pause of the link, the signals that were due meanwhile are not made up for
	return true
}

// Above is how long the delay has been above the target.
func (c *State) Above(now time.Duration) time.Duration {
	if !c.above {
		return 0
	}
	return now - c.aboveSince
}
