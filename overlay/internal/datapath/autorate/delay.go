package autorate

import "time"

// Probe is one round trip. Probes must be given in the order in which they were sent.
type Probe struct {
	Sent    time.Duration // on our clock
	RTT     time.Duration
	Arrived time.Duration // on the peer's clock; 0 if the peer does not say
	Bytes   uint64        // sent on the path before the probe, in total
	Limited bool          // the rate limit held packets back since the previous probe
}

// Sample is a Probe with the queueing delay on its way to the peer.
type Sample struct {
	Probe
	Delay time.Duration
}

// deliveryRate is what arrived between two probes, in bits a second. While the bottleneck has a queue, that is
// our share of its capacity. It is 0 if the probes arrived together.
func deliveryRate(first, last Sample) float64 {
	// span is the time between the arrivals of the two probes.
	span := last.Sent - first.Sent + last.Delay - first.Delay
	if span <= 0 {
		return 0
	}
	return float64(last.Bytes-first.Bytes) * 8 / span.Seconds()
}

// sendRate is what was sent between two probes, in bits a second.
func sendRate(first, last Sample) float64 {
	return deliveryRate(Sample{Probe: first.Probe}, Sample{Probe: last.Probe})
}

// baseWindow is how long the least RTT is remembered, at least: a route may change.
const baseWindow = 5 * time.Minute

// Estimator separates the queueing delay towards the peer from the path's latency, and from a queue in the other
// direction. The least RTT of the last two windows stands for the latency. The arrival times that the peer reports show
// how much of a higher RTT is due to our direction. The two clocks need not agree, because only changes count.
type Estimator struct {
	least, before time.Duration // the least RTT in this window and in the previous window; 0: none
	window        time.Duration // when this window began
	oneWay        time.Duration // the least one-way delay, plus the offset between the two clocks
	hasOneWay     bool
}

// Reset takes rtt as that of the path without a queue, until a probe is faster. 0 means unknown.
func (e *Estimator) Reset(now, rtt time.Duration) { *e = Estimator{least: rtt, window: now} }

// Sample returns a probe with its queueing delay. That is the rise of the one-way delay above its least value or, if the
// peer reports no arrival time, the rise of the RTT.
func (e *Estimator) Sample(p Probe) Sample {
	if p.Sent-e.window > baseWindow {
		e.before = e.least
		e.least = 0
		e.window = p.Sent
	}
	if e.least == 0 || p.RTT < e.least {
		e.least = max(p.RTT, 1) // 0 would mean "none"
	}
	rise := p.RTT - e.least
	if e.before > 0 {
		rise = max(rise, p.RTT-e.before)
	}
	if p.Arrived == 0 {
		return Sample{p, max(rise, 0)}
	}
	// The delay in one direction lies between 0 and the rise of the RTT. Clamping the delay to that range corrects drift
	// and steps of either clock, and bounds what a peer can claim.
	oneWay := p.Arrived - p.Sent
	delay := max(rise, 0)
	if e.hasOneWay {
		delay = min(max(oneWay-e.oneWay, 0), delay)
	}
	e.oneWay = oneWay - delay
	e.hasOneWay = true
	return Sample{p, delay}
}
