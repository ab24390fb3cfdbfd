package autorate

import (
	"math"
	"slices"
	"time"
)

// MinRate is the least rate of a Controller, in bits a second.
const MinRate = 256_000

const (
	// A queue is a delay above the threshold in queueSamples probes in a row. The threshold is CoDel's target plus
	// twice the jitter of the path, plus the serialization delay of one packet: on a slow line a probe waits that
	// long behind a packet that was sent with it, at any rate.
	queueSamples = 3
	minThreshold = 5 * time.Millisecond
	maxThreshold = 30 * time.Millisecond
	packetBits   = 1500 * 8
	// rateSamples is the most probes over which the delivery rate is measured.
	rateSamples = 8

	// While a queue drains, the rate is drainShare of the capacity, less a hundredth for each hundredth of
	// drainTime that the queue is long, and at least half. Afterwards it starts from cruiseShare.
	drainShare  = 0.92
	drainTime   = 200 * time.Millisecond
	cruiseShare = 0.95
	// maxCut bounds the decrease within one drain, which may be in vain.
	maxCut = 16
	// maxGrowth is how far the rate grows without a queue before the limit is removed.
	maxGrowth = 8

	// suspension is how long there is no limit once other traffic has been found to keep the queue full. Yielding
	// to it would starve the tunnel, and not lower the delay.
	suspension = 20 * time.Second
	// unusedTime ends a limit that is not reached, unless two drains in a row have found the same capacity.
	unusedTime = time.Second
)

// Controller sets the rate of one path. The zero value is ready, and has no limit.
//
// When a queue builds, the rate at which packets arrive is the capacity. The Controller sends less until the queue has
// drained, then just below the capacity, and then increases the rate, slowly at first, until a queue builds again.
type Controller struct {
	Estimator

	rate      float64 // bits a second; 0: no limit
	capacity  float64
	confirmed bool // the last two drains agree on it

	last   Sample
	queued []Sample // the last ones in a row above the threshold
	jitter time.Duration

	drain     drain
	failures  int           // drains in a row that did not end
	growth    time.Duration // time at the limit since the last drain
	limitedAt time.Duration
	suspended time.Duration // until then
}

// drain is the time from a decrease until the queue is gone.
type drain struct {
	active   bool
	began    time.Duration
	before   float64 // the capacity that the previous drain found
	measured float64 // the capacity by the probes that were sent before the decrease
	peak     time.Duration
	samples  int
}

// Rate is the limit in bits a second, 0 for none.
func (c *Controller) Rate() int64 {
	if c.rate == 0 {
		return 0
	}
	return int64(max(c.rate, MinRate))
}

// Add takes the next probe.
func (c *Controller) Add(p Probe) {
	s := c.Sample(p)
	above := s.Delay > c.threshold()
	if !above {
		c.queued = c.queued[:0]
	} else if c.queued = append(c.queued, s); len(c.queued) > rateSamples {
		c.queued = slices.Delete(c.queued, 0, 1)
	}
	if len(c.queued) < queueSamples && !c.drain.active {
		c.jitter += (min((s.Delay-c.last.Delay).Abs(), maxThreshold) - c.jitter) / 32
	}
	switch {
	case c.drain.active && !above:
		c.failures = 0
		c.endDrain(s)
	case c.drain.active:
		c.continueDrain(s)
	case s.Sent < c.suspended:
	case len(c.queued) >= queueSamples:
		c.beginDrain(s)
	case !above && c.rate > 0:
		c.grow(s)
	}
	c.last = s
}

func (c *Controller) threshold() time.Duration {
	threshold := min(minThreshold+2*c.jitter, maxThreshold)
	if c.capacity > 0 {
		threshold += time.Duration(packetBits / c.capacity * float64(time.Second))
	}
	return threshold
}

func (c *Controller) beginDrain(s Sample) {
	c.queued = slices.Delete(c.queued, 0, len(c.queued)-queueSamples)
	if s.Delay < c.queued[0].Delay-minThreshold { // it drains by itself, as after a pause of the link
		return
	}
	c.drain = drain{active: true, began: s.Sent + s.RTT, before: c.capacity}
	c.continueDrain(s)
}

func (c *Controller) continueDrain(s Sample) {
	d, delivered := &c.drain, max(deliveryRate(c.queued[0], s), MinRate)
	d.peak = max(d.peak, s.Delay)
	d.samples++
	switch {
	case d.measured == 0, s.Sent <= d.began && s.Delay >= c.last.Delay:
		c.capacity, d.measured = delivered, delivered
	case s.Sent > d.began && s.Delay > maxThreshold: // a full buffer drops packets, so less arrives than was measured
		c.capacity = min(max(delivered, d.measured/maxCut), d.measured)
	}
	c.rate = c.capacity * max(drainShare-float64(s.Delay)/float64(drainTime), 0.5)
	if s.Sent-d.began < time.Second+4*d.peak || d.samples < 2*rateSamples {
		return
	}
	// Sending less has not helped: the route has changed, or the queue is that of other traffic.
	c.Reset(s.Sent, slices.MinFunc(c.queued, func(a, b Sample) int { return int(a.RTT.Microseconds() - b.RTT.Microseconds()) }).RTT)
	c.capacity, c.queued = d.measured, c.queued[:0]
	c.endDrain(s)
	if c.failures++; c.failures > 1 {
		c.rate, c.suspended = 0, s.Sent+suspension
	}
}

func (c *Controller) endDrain(s Sample) {
	c.confirmed = math.Abs(c.capacity-c.drain.before) < c.capacity/4
	c.drain, c.growth, c.limitedAt, c.rate = drain{}, 0, s.Sent, c.capacity*cruiseShare
}

// grow raises the rate while it is used. It passes the capacity after 1.7 s, and has doubled after 4.2 s; on a path
// with a long RTT, where a queue is noticed later, that takes longer.
func (c *Controller) grow(s Sample) {
	if !s.Limited {
		if !c.confirmed && s.Sent-c.limitedAt > unusedTime {
			c.rate = 0
		}
		return
	}
	c.limitedAt = s.Sent
	c.growth += min(s.Sent-c.last.Sent, drainTime)
	t := c.growth.Seconds() / (1 + float64(s.RTT)/float64(drainTime))
	if c.rate = c.capacity * cruiseShare * math.Exp(0.02*t+0.002*t*t*t*t); c.rate > maxGrowth*c.capacity {
		c.rate = 0
	}
}
