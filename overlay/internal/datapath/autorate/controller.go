package autorate

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// MinRate is the default of Controller.Min, in bits a second.
const MinRate = 256_000

const (
	// A queue is a delay above the threshold in queueSamples probes in a row. The threshold is CoDel's target plus
	// the variation of the path, plus the serialization delay of one packet: on a slow line a probe waits that
	// long behind a packet that was sent with it, at any rate.
	queueSamples = 3
	minThreshold = 5 * time.Millisecond
	packetBits   = 1500 * 8
	// A queue has drained when the delay is this much below the threshold.
	hysteresis = minThreshold / 2
	// rateSamples is the most probes over which the delivery rate is measured.
	rateSamples = 8
	// A delay that our rate does not explain is a queue only if it is well above the threshold, or has lasted for patience.
	patience = time.Second
	// Capacities agree if they differ by less than this share.
	agreement = 0.25

	// While a queue drains, the rate is drainShare of the capacity, less a hundredth for each hundredth of
	// drainTime that the queue is long, and at least half. Afterwards it starts from cruiseShare.
	drainShare  = 0.92
	drainTime   = 200 * time.Millisecond
	cruiseShare = 0.95
	// Above nearShare of a trusted capacity, a queue is expected.
	nearShare = 0.97
	// maxCut bounds the decrease within one drain, which may be in vain.
	maxCut = 16
	// A delay below certainDelay may be the variation of a link, and the rate that arrives during such a delay is only
	// what we sent. So that these measurements do not compound, the capacity of a link that varies has a floor:
	// floorShare of the most that two drains in a row have found. A drain ignores the floor after floorTime, because
	// the capacity may have fallen. While the link is calm, each drain multiplies the floor by floorDecay.
	certainDelay = 70 * time.Millisecond
	floorDecay   = 0.97
	floorShare   = 0.98
	floorTime    = 500 * time.Millisecond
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
// A decrease that does not lower the delay is undone.
type Controller struct {
	Estimator
	// Min is the least limit in bits a second; 0 means MinRate.
	Min int64

	limit
	last      Sample
	gap       time.Duration // between last and its predecessor
	queued    []Sample      // the last ones in a row above the threshold
	since     time.Duration // the beginning of that row, or the last variation in it
	variation variation

	drain     drain
	failures  int // drains in a row that did not end
	limitedAt time.Duration
	suspended time.Duration // until then
}

// limit is the state that a drain changes.
type limit struct {
	rate      float64 // bits a second; 0: no limit
	capacity  float64
	floor     float64       // the least capacity while the link varies
	confirmed bool          // the last two drains agree on it
	trusted   bool          // this capacity or the previous one was confirmed: the delay follows our load
	doubtful  bool          // the only drain so far began with a delay that may have been variation
	growth    time.Duration // time at the limit since the last drain
}

// drain is the time from a decrease until the queue is gone.
type drain struct {
	active   bool
	began    time.Duration
	before   limit
	measured float64 // the capacity by the probes that were sent before the decrease
	peak     time.Duration
	samples  int
	spared   time.Duration // by how much the limit would have shortened a queue
	vain     bool          // the delay stood although spared had exceeded the peak
}

// Rate is the limit in bits a second, 0 for none.
func (c *Controller) Rate() int64 {
	if c.rate == 0 {
		return 0
	}
	return int64(max(c.rate, c.minimum()))
}

func (c *Controller) minimum() float64 { return float64(cmp.Or(c.Min, MinRate)) }

// Add takes the next probe.
func (c *Controller) Add(p Probe) {
	s := c.Sample(p)
	fall := c.variation.add(s)
	above := s.Delay > c.threshold()
	if !c.drain.active && (!above || c.paused(s)) {
		c.queued = c.queued[:0]
		c.since = s.Sent
	}
	if fall > minThreshold {
		c.since = s.Sent
	}
	if above || c.drain.active {
		c.queued = append(c.queued[max(len(c.queued)+1-rateSamples, 0):], s)
	}
	drained := s.Delay <= c.threshold()-hysteresis
	switch {
	case c.drain.active && c.stalled() == queueSamples-1:
		c.undo(s)
	case c.drain.active && !drained:
		c.continueDrain(s)
	case c.drain.active && c.drain.vain && c.drain.peak <= minThreshold+maxVariation:
		c.variation.note(c.drain.peak)
		c.undo(s)
	case c.drain.active && c.endedByItself(s, fall):
		c.undo(s)
	case c.drain.active:
		c.endDrain(s)
	case s.Sent < c.suspended:
	case c.doubtful && len(c.queued) >= queueSamples && c.rate < c.capacity: // the delay returns although we send less
		c.limit = limit{}
	case c.isQueue(s):
		c.beginDrain(s)
	case !above && c.rate > 0:
		c.grow(s)
	}
	c.gap = s.Sent - c.last.Sent
	c.last = s
}

func (c *Controller) threshold() time.Duration {
	threshold := minThreshold + c.variation.allowance()
	if c.capacity > 0 {
		threshold += time.Duration(packetBits / c.capacity * float64(time.Second))
	}
	return threshold
}

// paused reports whether the traffic has paused before a sample for so long that the queue may have run empty. What
// arrived meanwhile is less than the capacity.
func (c *Controller) paused(s Sample) bool {
	return s.Sent-c.last.Sent > c.last.Delay+2*c.gap
}

// isQueue reports whether the delay calls for a decrease. A delay that our rate does not explain gets time to end by
// itself, which shows the variation.
func (c *Controller) isQueue(s Sample) bool {
	if len(c.queued) < queueSamples {
		return false
	}
	first := c.queued[len(c.queued)-queueSamples]
	if s.Delay < first.Delay-minThreshold || c.stalled() > 0 { // it drains by itself
		return false
	}
	tolerated := minThreshold + maxVariation
	switch {
	case c.trusted && s.Limited && c.rate > c.capacity*nearShare:
		return true
	case c.trusted && s.Sent-c.limitedAt < unusedTime: // when the capacity falls, TCP no longer reaches the limit
		tolerated = min(tolerated, 2*c.threshold())
	case s.Limited:
		tolerated = min(tolerated, 2*(c.threshold()+c.variation.most))
	}
	return min(first.Delay, s.Delay) > tolerated || s.Sent-c.since > patience
}

// stalled counts those of the last probes that arrived almost together with their predecessor, because the link had
// held both back. The rate at which packets arrive around such a stall is not the capacity.
func (c *Controller) stalled() (n int) {
	for i := max(len(c.queued)-queueSamples+1, 1); i < len(c.queued); i++ {
		first := c.queued[i-1]
		second := c.queued[i]
		if first.Delay-second.Delay > (second.Sent-first.Sent)*4/5 {
			n++
		}
	}
	return n
}

func (c *Controller) beginDrain(s Sample) {
	c.queued = slices.Delete(c.queued, 0, len(c.queued)-queueSamples)
	c.drain = drain{active: true, began: s.Sent + s.RTT, before: c.limit}
	c.continueDrain(s)
}

func (c *Controller) continueDrain(s Sample) {
	d := &c.drain
	delivered := max(deliveryRate(c.queued[0], s), c.minimum())
	d.peak = max(d.peak, s.Delay)
	d.samples++
	sent := sendRate(c.last, s)
	atLimit := s.Limited && sent > c.rate*drainShare
	if c.last.Sent >= d.began && atLimit {
		d.spared += time.Duration(float64(s.Sent-c.last.Sent) * (1 - sent/c.capacity))
	}
	shouldHaveDrained := d.spared > d.peak
	delayStands := s.Delay > d.peak/2 && s.Delay < c.queued[0].Delay+minThreshold
	if shouldHaveDrained && delayStands {
		d.vain = true
	}
	c.updateCapacity(s, delivered)
	if d.peak >= certainDelay {
		c.floor = 0
	}
	capacity := c.capacity
	if s.Sent-d.began < floorTime {
		capacity = c.floored()
	}
	c.rate = capacity * max(drainShare-float64(s.Delay)/float64(drainTime), 0.5)
	if s.Sent-d.began < time.Second+4*d.peak || d.samples < 2*rateSamples {
		return
	}
	// Sending less has not helped: the route has changed, or the queue is that of other traffic.
	c.Reset(s.Sent, slices.MinFunc(c.queued, func(a, b Sample) int { return cmp.Compare(a.RTT, b.RTT) }).RTT)
	c.undo(s)
	c.variation.top = Sample{}
	c.floor *= drainShare
	if s.Delay <= minThreshold+maxVariation { // too short for a buffer that other traffic keeps full
		return
	}
	c.failures++
	if c.failures > 1 {
		c.rate = 0
		c.suspended = s.Sent + suspension
	}
}

// updateCapacity sets the capacity during a drain, from the rate that arrives.
func (c *Controller) updateCapacity(s Sample, delivered float64) {
	d := &c.drain
	beforeDecrease := s.Sent <= d.began
	queueGrows := beforeDecrease && s.Delay >= c.last.Delay
	if d.measured == 0 || queueGrows {
		c.capacity = delivered
		d.measured = delivered
		return
	}
	if beforeDecrease {
		return
	}
	bufferFull := s.Delay > minThreshold+maxVariation // a full buffer drops packets, so less arrives than was measured
	belowLimit := !s.Limited && delivered < c.rate*nearShare
	queueStands := s.Delay > c.queued[0].Delay-hysteresis
	fellAgain := belowLimit && d.before.trusted && queueStands
	if bufferFull || fellAgain {
		c.capacity = min(max(delivered, d.measured/maxCut), d.measured)
	}
}

// floored is the capacity without the decreases that variation may have caused, also before the link was known to vary.
func (c *Controller) floored() float64 {
	if c.variation.varies() {
		return max(c.capacity, c.floor)
	}
	return c.capacity
}

// endedByItself reports whether the delay of a drain has fallen faster than the decrease explains. No queue drains
// faster than the clock.
func (c *Controller) endedByItself(s Sample, fall time.Duration) bool {
	beyondClock := c.last.Delay - s.Delay - (s.Sent - c.last.Sent)
	return max(fall, beyondClock) > max(c.drain.peak/2, minThreshold)
}

// undo ends a drain that has not helped.
func (c *Controller) undo(s Sample) {
	c.limit = c.drain.before
	c.drain = drain{}
	c.queued = c.queued[:0]
	c.limitedAt = s.Sent
}

func (c *Controller) endDrain(s Sample) {
	c.failures = 0
	c.queued = c.queued[:0]
	c.doubtful = c.drain.before.rate == 0 && c.drain.peak <= minThreshold+maxVariation
	c.confirmed = math.Abs(c.capacity-c.drain.before.capacity) < c.capacity*agreement
	if !c.variation.varies() {
		c.floor *= floorDecay
	}
	c.floor = max(c.floor, min(c.capacity, cmp.Or(c.drain.before.capacity, c.capacity))*floorShare)
	c.trusted = c.confirmed || c.drain.before.confirmed
	c.drain = drain{}
	c.growth = 0
	c.limitedAt = s.Sent
	c.rate = c.capacity * cruiseShare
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
	c.capacity = c.floored()
	c.limitedAt = s.Sent
	c.growth += min(s.Sent-c.last.Sent, drainTime)
	t := c.growth.Seconds() / (1 + float64(s.RTT)/float64(drainTime))
	c.rate = c.capacity * cruiseShare * math.Exp(0.02*t+0.002*t*t*t*t)
	if c.rate > maxGrowth*c.capacity {
		c.rate = 0
	}
}
