package udp

import (
	"cmp"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/codel"
)

// aqm bounds the time that datagrams wait in the receive buffer when the reader cannot keep up. The buffer is
// large enough for bursts, and CoDel prevents a standing queue. Only data datagrams are marked or dropped.
//
// The AQM has two stages. First, CoDel signals congestion with single marks or drops. If the queue still stands, the
// senders count as unresponsive, and all datagrams beyond a delay limit are dropped. The first stage affects only heavy
// senders, and the second spares those with less than an average share of the queue.
// A queue stands while its delay stays above receiveTarget.
//
// A high delay has two possible causes: an overload, or a pause in which the process got no CPU. The queue of a pause
// drains by itself, so CoDel's interval shortens only after much traffic has passed (loadedBytes), and pauses do not count
// towards the second stage (maxReadGap).
type aqm struct {
	// grace is how much longer than codel.Interval a queue must stand before its senders count as unresponsive.
	grace time.Duration

	codel         codel.State
	unsignaled    float64       // the fraction of the traffic whose senders CoDel's last signal has yet to reach
	signalPending bool          // the current message may carry that signal, as a mark or drop
	firstDelay    time.Duration // the first delay above the target
	bytes         int           // bytes received since the delay rose above the target, up to loadedBytes
	messages      int64         // messages received since then
	stood         time.Duration // the time since then, without the pauses of the reader
	observed      time.Duration // when the last message was received
	standingDelay time.Duration // the delay of the current message once the senders count as unresponsive, else 0
	flooded       bool          // the senders count as unresponsive, and the queue holds more than floodMessages
}

const (
	// receiveTarget is below CoDel's usual 5 ms: this queue drains at the speed of the CPU.
	receiveTarget = 2 * time.Millisecond
	// CoDel's interval is normally codel.Interval. Once loadedBytes have passed a standing queue, the interval shortens
	// to twice the RTT of the sender (RFC 8289, section 4.2), but not below minInterval. With fewer bytes, the cause of
	// the delay is that the process got no CPU.
	minInterval = 5 * time.Millisecond
	loadedBytes = 512 << 10
	// signalReach is the fraction of the traffic whose senders get each signal of CoDel. CoDel's control law assumes that a
	// signal slows down much of the load, but one drop at a hub with 100 busy peers reaches only a hundredth of the load.
	// A signal to all senders would synchronise their windows, and leave the reader idle.
	signalReach = 1.0 / 8
	// A backlog is shrinking if its delay has fallen by more than the elapsed time divided by shrinkDivisor. A
	// shrinking backlog keeps CoDel's usual interval.
	shrinkDivisor = 4
	// These limits apply to unresponsive senders, once the queue has stood for codel.Interval. Datagrams of at least
	// bulkSize are dropped beyond maxBulkDelay, which makes room for short datagrams. Those are dropped beyond maxDelay.
	maxBulkDelay = 20 * time.Millisecond
	maxDelay     = 50 * time.Millisecond
	// maxSparedDelay is the delay up to which only the senders with at least an average share lose datagrams. Beyond
	// that delay, the other senders alone overload the reader.
	maxSparedDelay = 500 * time.Millisecond
	// windowGrace is the grace of a reader with Config.Overloads. That reader shrinks its TCP receive windows by a
	// quarter in each round trip, so a large window needs several round trips to drain the queue.
	windowGrace = 2 * time.Second
	// maxReadGap is the most time between two messages that counts towards the second stage. In a longer gap the process
	// got no CPU, which says nothing about the senders. Dropping their backlog would cost each TCP flow its whole window.
	maxReadGap = 10 * time.Millisecond
	// floodMessages is how many messages a standing queue must hold before short datagrams are dropped. A shorter queue may
	// consist of the acknowledgements of many TCP flows. Drops would not slow those down, and would hit pings as well.
	floodMessages = 1000
	// bulkSize is the minimum length of a datagram that CoDel marks or drops. Flows cannot be told apart before
	// decryption, and this limit spares pings, acknowledgements and heartbeats.
	bulkSize = 512
)

// action is the decision of the AQM about a data datagram.
type action int

const (
	pass action = iota
	mark
	drop
)

// observe records how long a message has waited, before decide is called for its datagrams. rtt is the round-trip
// time to the sender, or 0 if unknown.
func (a *aqm) observe(now, delay, rtt time.Duration, size int) {
	interval := codel.Interval
	// After a pause of the process the delay is high at once, and falls as fast as the reader catches up.
	shrinks := delay < a.firstDelay-a.codel.Above(now)/shrinkDivisor
	if rtt > 0 && a.loaded() && !shrinks {
		interval = min(max(2*rtt, minInterval), interval)
	}
	const lastInQueue = false // observeEmpty reports an empty queue instead.
	signal := a.codel.Signals(now, delay, receiveTarget, interval, lastInQueue)
	if delay < receiveTarget { // There is no standing queue, so start over.
		*a = aqm{grace: a.grace, codel: a.codel}
		return
	}
	if a.messages > 0 {
		a.stood += min(now-a.observed, maxReadGap)
	}
	a.observed = now
	a.messages++
	a.firstDelay = cmp.Or(a.firstDelay, delay)
	if signal {
		a.unsignaled = signalReach
	}
	// The short interval of a nearby sender must not hurry the signal to a distant sender.
	a.signalPending = a.unsignaled > 0 && a.codel.Above(now) >= interval
	a.bytes = min(a.bytes+size, loadedBytes)
	if a.stood >= codel.Interval+a.grace { // The queue has stood for so long that the second stage begins.
		a.standingDelay = delay
		queued := float64(a.messages) / a.codel.Above(now).Seconds() * delay.Seconds() // the rate times the delay (Little's law)
		a.flooded = a.messages > floodMessages && queued > floodMessages
	}
}

// loaded reports whether loadedBytes have passed since the delay rose above the target. Only then does observe use the RTT.
func (a *aqm) loaded() bool { return a.bytes == loadedBytes }

// observeEmpty records that the receive buffer is empty. That is a delay of zero, which ends a standing queue.
func (a *aqm) observeEmpty() { a.observe(0, 0, 0, 0) }

// active reports whether decide may mark or drop a datagram.
func (a *aqm) active() bool { return a.signalPending || a.standingDelay > maxBulkDelay }

// signaled records that the pending signal has reached the senders of a fraction of the traffic.
func (a *aqm) signaled(fraction float64) {
	a.signalPending = false
	a.unsignaled -= fraction
}

// decide returns the action for a data datagram of the current message.
func (a *aqm) decide(size int, tos byte, sender share) action {
	switch {
	case sender.belowAverage && a.standingDelay <= maxSparedDelay:
		return pass
	case a.standingDelay > maxDelay && a.flooded: // A flood loses datagrams of every size.
		return drop
	case a.standingDelay > maxBulkDelay && size >= bulkSize:
		return drop
	case !a.signalPending || !sender.heavy || size < bulkSize:
		return pass
	}
	// This datagram carries CoDel's signal: a mark if the sender supports ECN, and otherwise a drop.
	a.signaled(sender.fraction)
	if tos&ECNMask == NotECT {
		return drop
	}
	return mark
}
