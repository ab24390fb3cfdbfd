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
	above      bool          // the delay is above the target
	aboveSince time.Duration // when the delay rose above the target
	dropping   bool          // CoDel is in its drop state
	lastDue    time.Duration // when the last signal was due
	count      int           // the signal count of the control law: signals are interval/sqrt(count) apart
	lastCount  int           // count at the start of the latest drop state
}

// Signals reports whether the packet at the head of the queue is to be dropped or marked. Either is a congestion signal.
// Once the delay has been above the target for an interval, CoDel gives a signal. It then signals at ever shorter
// distances, until the delay is below the target again.
//
// The packet has waited for delay, and last says that no other packet is behind it.
// interval should exceed the RTT of the packet's flow, and may differ from packet to packet.
func (c *State) Signals(now, delay, target, interval time.Duration, last bool) bool {
	switch {
	case delay < target || last:
		c.above = false
		c.dropping = false
		return false
	case !c.above:
		c.above = true
		c.aboveSince = now
		return false
	case now-c.aboveSince < interval:
		return false
	}
	due := c.lastDue + time.Duration(float64(interval)/math.Sqrt(float64(max(c.count, 1))))
	switch {
	case !c.dropping:
		// Enter the drop state. If the last drop state ended recently, resume near the signal rate that it had reached.
		recent := c.count - c.lastCount // how many signals the last drop state has added
		c.count = 1
		if recent > 1 && now-due < 16*interval {
			c.count = recent
		}
		c.dropping = true
		c.lastCount = c.count
		due = now
	case now < due:
		return false
	default:
		c.count++
	}
	// After a pause of the link, the signals that were due meanwhile are skipped instead of given all at once.
	c.lastDue = max(due, now-target)
	return true
}

// Above is how long the delay has been above the target.
func (c *State) Above(now time.Duration) time.Duration {
	if !c.above {
		return 0
	}
	return now - c.aboveSince
}
