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

	// While a queue drains, the rate is capacity * (drainShare - delay/drainTime), and at least half of the capacity.
	// After the drain, the rate starts at cruiseShare of the capacity.
	drainShare  = 0.92
	drainTime   = 200 * time.Millisecond
	cruiseShare = 0.95
	// Above nearShare of a trusted capacity, a queue is expected.
	nearShare = 0.97
	// maxCut is the largest factor by which one drain lowers the capacity, because the decrease may not help.
	maxCut = 16
	// A delay below certainDelay may be variation instead of a queue. A drain then measures only what we sent, so each
	// such drain would lower the capacity further. To prevent that, the capacity of a link that varies has a floor.
	// The floor is floorShare of the highest capacity that two drains in a row have both reached.
	// The real capacity may fall, so the floor gives way in three cases: a delay of certainDelay removes it, a drain
	// ignores it after floorTime, and each drain on a link without variation multiplies it by floorDecay.
	certainDelay = 70 * time.Millisecond
	floorDecay   = 0.97
	floorShare   = 0.98
	floorTime    = 500 * time.Millisecond
	// maxGrowth is how far the rate grows without a queue before the limit is removed.
	maxGrowth = 8

	// suspension is how long there is no limit once other traffic has been found to keep the queue full. Yielding
	// to that traffic would starve the tunnel, and not lower the delay.
	suspension = 20 * time.Second
	// unusedTime is how long a limit lasts while the traffic does not reach it. The limit stays if two drains in a row
	// have found the same capacity.
	unusedTime = time.Second
)

// Controller sets the rate of one path. The zero value is ready, and has no limit.
//
// When a queue builds, the rate at which packets arrive is the capacity. The Controller sends less until the queue has
// drained, then just below the capacity, and then increases the rate, slowly at first, until a queue builds again.
// A decrease that does not lower the delay is undone.
//
// For example, a queue builds while 100 Mbit/s arrive. With a delay of 20 ms, the Controller drains at 82 Mbit/s.
// When the queue is gone, it continues at 95 Mbit/s, and grows from there.
type Controller struct {
	Estimator
	// Min is the least limit in bits a second; 0 means MinRate.
	Min int64

	limit
	last        Sample        // the previous sample
	gap         time.Duration // the time between last and its predecessor
	queued      []Sample      // the latest consecutive samples above the threshold, or those of the drain; at most rateSamples
	queuedSince time.Duration // when the delay rose above the threshold, or when it last fell because of variation
	variation   variation

	drain          drain
	failures       int           // how many drains in a row were given up with a long delay
	limitedAt      time.Duration // when the traffic last reached the limit, or a drain ended
	suspendedUntil time.Duration // no drain begins before this time
}

// limit is the state that a drain changes.
type limit struct {
	rate      float64       // bits a second; 0: no limit
	capacity  float64       // bits a second
	floor     float64       // the least capacity while the link varies
	confirmed bool          // the last two drains agree on the capacity
	trusted   bool          // this capacity or the previous one was confirmed: the delay follows our load
	doubtful  bool          // the only drain so far began with a delay that may have been variation
	growth    time.Duration // time at the limit since the last drain
}

// drain is the state from a decrease of the rate until the queue is gone.
type drain struct {
	active       bool
	began        time.Duration // one RTT after the sample that caused the decrease; earlier probes do not show its effect
	before       limit         // the limit before the decrease, which undo restores
	measured     float64       // the capacity by the probes that were sent before the decrease
	peak         time.Duration // the largest delay so far
	samples      int
	expectedFall time.Duration // by how much the lower rate should have shortened a queue of ours
	ineffective  bool          // the delay has stayed although expectedFall exceeded peak, so the decrease has not helped
}

// Rate is the limit in bits a second, 0 for none.
func (c *Controller) Rate() int64 {
	if c.rate == 0 {
		return 0
	}
	return int64(max(c.rate, c.minimum()))
}

func (c *Controller) minimum() float64 { return float64(cmp.Or(c.Min, MinRate)) }

// Add updates the rate from the next probe.
func (c *Controller) Add(p Probe) {
	s := c.Sample(p)
	fall := c.variation.add(s)
	above := s.Delay > c.threshold()
	// Outside a drain, a low delay or a pause of the traffic restarts the count towards a queue.
	if !c.drain.active && (!above || c.paused(s)) {
		c.queued = c.queued[:0]
		c.queuedSince = s.Sent
	}
	if fall > minThreshold { // the delay so far was variation, so the wait for patience restarts
		c.queuedSince = s.Sent
	}
	if above || c.drain.active {
		excess := max(len(c.queued)+1-rateSamples, 0)
		c.queued = append(c.queued[excess:], s)
	}
	if c.drain.active {
		c.stepDrain(s, fall)
	} else {
		c.stepOutsideDrain(s, above)
	}
	c.gap = s.Sent - c.last.Sent
	c.last = s
}

// stepDrain continues, ends or undoes the active drain. fall is the result of variation.add for the sample.
func (c *Controller) stepDrain(s Sample, fall time.Duration) {
	drained := s.Delay <= c.threshold()-hysteresis
	switch {
	case c.stalled() == queueSamples-1: // the last probes all arrived together, so the delay was a stall
		c.undo(s)
	case !drained:
		c.continueDrain(s)
	case c.drain.ineffective && c.drain.peak <= minThreshold+maxVariation:
		// The delay was short, and did not react to the lower rate, so it was variation.
		c.variation.note(c.drain.peak)
		c.undo(s)
	case c.endedByItself(s, fall):
		c.undo(s)
	default:
		c.endDrain(s)
	}
}

// stepOutsideDrain begins a drain, raises the rate or removes the limit. above says that the delay of the sample is
// above the threshold.
func (c *Controller) stepOutsideDrain(s Sample, above bool) {
	delayDespiteLowerRate := len(c.queued) >= queueSamples && c.rate < c.capacity
	switch {
	case s.Sent < c.suspendedUntil: // the path stays unlimited
	case c.doubtful && delayDespiteLowerRate: // the only drain has measured variation, and no capacity
		c.limit = limit{}
	case c.isQueue(s):
		c.beginDrain(s)
	case !above && c.rate > 0:
		c.grow(s)
	}
}

// threshold returns the delay above which a sample counts towards a queue. The comment of queueSamples explains its terms.
func (c *Controller) threshold() time.Duration {
	threshold := minThreshold + c.variation.allowance()
	if c.capacity > 0 {
		threshold += time.Duration(packetBits / c.capacity * float64(time.Second))
	}
	return threshold
}

// paused reports whether the traffic has paused before a sample for so long that the queue may have run empty.
// The link was then idle for a time, so the delivery rate across the pause would understate the capacity.
func (c *Controller) paused(s Sample) bool {
	return s.Sent-c.last.Sent > c.last.Delay+2*c.gap
}

// isQueue reports whether the delay calls for a decrease. The last queueSamples probes must be above the threshold, and
// the delay must not be falling. The rest depends on how likely our traffic is the cause:
//
//   - If we send at about a trusted capacity, a queue is expected, and the answer is yes at once.
//   - Otherwise the delay must exceed a tolerance, or last for patience. A smaller delay thus gets time to end by itself,
//     which shows the variation. The tolerance is lower if the traffic reaches the limit, or has just done so.
func (c *Controller) isQueue(s Sample) bool {
	if len(c.queued) < queueSamples {
		return false
	}
	first := c.queued[len(c.queued)-queueSamples]
	if s.Delay < first.Delay-minThreshold || c.stalled() > 0 { // the delay is already falling by itself
		return false
	}
	tolerated := minThreshold + maxVariation
	switch {
	case c.trusted && s.Limited && c.rate > c.capacity*nearShare: // the rate explains the delay
		return true
	case c.trusted && s.Sent-c.limitedAt < unusedTime: // when the capacity falls, TCP no longer reaches the limit
		tolerated = min(tolerated, 2*c.threshold())
	case s.Limited:
		tolerated = min(tolerated, 2*(c.threshold()+c.variation.most))
	}
	return min(first.Delay, s.Delay) > tolerated || s.Sent-c.queuedSince > patience
}

// stalled looks at the last queueSamples probes, and counts those that arrived almost together with their predecessor.
// The link had held both probes back. The rate at which packets arrive around such a stall is not the capacity.
func (c *Controller) stalled() (n int) {
	for i := max(len(c.queued)-queueSamples+1, 1); i < len(c.queued); i++ {
		first := c.queued[i-1]
		second := c.queued[i]
		// The second probe has made up more than 4/5 of the time by which it was sent later.
		if first.Delay-second.Delay > (second.Sent-first.Sent)*4/5 {
			n++
		}
	}
	return n
}

// beginDrain saves the limit for undo, and makes the first decrease.
func (c *Controller) beginDrain(s Sample) {
	c.queued = slices.Delete(c.queued, 0, len(c.queued)-queueSamples)
	c.drain = drain{active: true, began: s.Sent + s.RTT, before: c.limit}
	c.continueDrain(s)
}

// continueDrain updates the capacity and the rate from a sample that still shows the queue. It gives up a drain that
// lasts too long.
func (c *Controller) continueDrain(s Sample) {
	d := &c.drain
	delivered := max(deliveryRate(c.queued[0], s), c.minimum())
	d.peak = max(d.peak, s.Delay)
	d.samples++
	// Check whether the decrease helps. Sending at a share x of the capacity for a time t shortens a queue of ours by
	// t*(1-x). If the sum of those times exceeds the peak and the delay still stands, the queue is not ours.
	sent := sendRate(c.last, s)
	atLimit := s.Limited && sent > c.rate*drainShare
	if c.last.Sent >= d.began && atLimit {
		d.expectedFall += time.Duration(float64(s.Sent-c.last.Sent) * (1 - sent/c.capacity))
	}
	shouldHaveDrained := d.expectedFall > d.peak
	delayStands := s.Delay > d.peak/2 && s.Delay < c.queued[0].Delay+minThreshold
	if shouldHaveDrained && delayStands {
		d.ineffective = true
	}

	// Set the rate below the capacity: the longer the delay, the lower the rate.
	c.updateCapacity(s, delivered)
	if d.peak >= certainDelay {
		c.floor = 0
	}
	capacity := c.capacity
	if s.Sent-d.began < floorTime {
		capacity = c.floored()
	}
	c.rate = capacity * max(drainShare-float64(s.Delay)/float64(drainTime), 0.5)
	overdue := s.Sent-d.began >= time.Second+4*d.peak
	if overdue && d.samples >= 2*rateSamples {
		c.giveUpDrain(s)
	}
}

// giveUpDrain undoes a drain in which sending less has not helped: the route has changed, or the queue is that of other
// traffic. The lowest RTT of the last samples becomes the latency of the path.
// A second failure in a row with a long delay suspends the limit.
func (c *Controller) giveUpDrain(s Sample) {
	c.Reset(s.Sent, slices.MinFunc(c.queued, func(a, b Sample) int { return cmp.Compare(a.RTT, b.RTT) }).RTT)
	c.undo(s)
	c.variation.top = Sample{}                // its delay was measured against the old latency
	c.floor *= drainShare                     // the floor may have kept the rate too high
	if s.Delay <= minThreshold+maxVariation { // too short for a buffer that other traffic keeps full
		return
	}
	c.failures++
	if c.failures > 1 {
		c.rate = 0
		c.suspendedUntil = s.Sent + suspension
	}
}

// updateCapacity sets the capacity during a drain. delivered is the rate at which packets arrive.
//
// The measurement comes from the probes that were sent before the decrease, while the queue still grew. Later probes
// show our own lower rate, so they change the capacity only if the buffer is full or the capacity has fallen again.
// They can neither raise the capacity above the measurement, nor lower it by more than the factor maxCut.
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

// floored returns the capacity, but at least the floor if the link varies. That cancels the decreases that variation may
// have caused, including those from before the link was known to vary.
func (c *Controller) floored() float64 {
	if c.variation.varies() {
		return max(c.capacity, c.floor)
	}
	return c.capacity
}

// endedByItself reports whether the delay of a drain has fallen faster than the decrease explains, so that it was no queue
// of ours. Even if we send nothing, a queue loses at most 1 ms of delay in 1 ms; beyondClock is the fall in excess of that.
func (c *Controller) endedByItself(s Sample, fall time.Duration) bool {
	beyondClock := c.last.Delay - s.Delay - (s.Sent - c.last.Sent)
	return max(fall, beyondClock) > max(c.drain.peak/2, minThreshold)
}

// undo ends a drain that has not helped, and restores the limit from before the drain.
func (c *Controller) undo(s Sample) {
	c.limit = c.drain.before
	c.drain = drain{}
	c.queued = c.queued[:0]
	c.limitedAt = s.Sent
}

// endDrain ends a drain that has emptied the queue. It compares the new capacity with the previous capacity, updates the
// floor, and sets the rate just below the capacity.
func (c *Controller) endDrain(s Sample) {
	c.failures = 0
	c.queued = c.queued[:0]
	c.doubtful = c.drain.before.rate == 0 && c.drain.peak <= minThreshold+maxVariation
	c.confirmed = math.Abs(c.capacity-c.drain.before.capacity) < c.capacity*agreement
	if !c.variation.varies() {
		c.floor *= floorDecay
	}
	// The floor rises only to a capacity that the previous drain, if there was one, has reached too.
	lesserOfTwoDrains := min(c.capacity, cmp.Or(c.drain.before.capacity, c.capacity))
	c.floor = max(c.floor, lesserOfTwoDrains*floorShare)
	c.trusted = c.confirmed || c.drain.before.confirmed
	c.drain = drain{}
	c.growth = 0
	c.limitedAt = s.Sent
	c.rate = c.capacity * cruiseShare
}

// grow raises the rate while the traffic reaches the limit. The rate passes the capacity after 1.7 s, and has doubled
// after 4.2 s. Growth is slower on a path with a long RTT, where a queue is noticed later.
// grow removes a limit that is unconfirmed and unused, or that has grown to maxGrowth times the capacity.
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
	// The linear term adds 2% a second near the known capacity. The fourth power then finds a much higher capacity quickly.
	c.rate = c.capacity * cruiseShare * math.Exp(0.02*t+0.002*t*t*t*t)
	if c.rate > maxGrowth*c.capacity {
		c.rate = 0
	}
}
