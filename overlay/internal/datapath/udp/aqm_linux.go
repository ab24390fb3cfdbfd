package udp

import (
	"cmp"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/codel"
)

// aqm bounds the time that datagrams wait in the receive buffer when the reader cannot keep up. The
// buffer is large, for bursts; CoDel keeps a queue from standing in it. Only data is marked or dropped.
type aqm struct {
	codel    codel.State
	owed     bool          // a mark or drop is due
	first    time.Duration // the delay when it rose above the target
	bytes    int           // since the delay rose above the target, up to loadedBytes
	delay    time.Duration // of the present message once the queue has stood for codel.Interval, else 0
	messages int           // since then
}

const (
	// receiveTarget is below CoDel's usual 5 ms: this queue drains at the speed of the CPU.
	receiveTarget = 2 * time.Millisecond
	// CoDel's interval is twice the RTT of the sender (RFC 8289, section 4.2), at least minInterval, once loadedBytes have
	// passed a queue that is above the target. Fewer are late because the process got no CPU.
	minInterval = 5 * time.Millisecond
	loadedBytes = 512 << 10
	// A backlog shrinks if its delay has fallen by more than this part of the time. It keeps CoDel's usual interval.
	shrinkPart = 4
	// The limits for senders that do not slow down, once the queue has stood for codel.Interval. Long
	// datagrams are dropped first, which makes room for short ones.
	maxBulkDelay = 20 * time.Millisecond
	maxDelay     = 50 * time.Millisecond
	// floodMessages is how many messages a standing queue must have held before short datagrams are dropped.
	// Fewer are late because the process got no CPU, and dropping them would not shorten any wait.
	floodMessages = 1000
	// bulkSize is the least length of a datagram that CoDel picks. Flows cannot be told apart before
	// decryption, and this spares pings, acknowledgements and heartbeats.
	bulkSize = 512
)

// action is what happens to a datagram of data.
type action int

const (
	pass action = iota
	mark
	drop
)

// message notes how long a message has waited, before its datagrams are judged. rtt is that of its sender, 0 if not known.
func (a *aqm) message(now, delay, rtt time.Duration, size int) {
	interval := codel.Interval
	// After a pause of the process the delay is high at once, and falls as fast as the reader catches up.
	shrinks := delay < a.first-a.codel.Above(now)/shrinkPart
	if rtt > 0 && a.loaded() && !shrinks {
		interval = min(max(2*rtt, minInterval), interval)
	}
	signal := a.codel.Signals(now, delay, receiveTarget, interval, false)
	if delay < receiveTarget {
		*a = aqm{codel: a.codel}
		return
	}
	a.first = cmp.Or(a.first, delay)
	a.owed, a.bytes = a.owed || signal, min(a.bytes+size, loadedBytes)
	if a.codel.Above(now) >= codel.Interval {
		a.delay, a.messages = delay, min(a.messages, floodMessages)+1
	}
}

// loaded reports whether message uses the RTT.
func (a *aqm) loaded() bool { return a.bytes == loadedBytes }

// empty notes that no message waits.
func (a *aqm) empty() { a.message(0, 0, 0, 0) }

// acts reports whether judge may have anything to do.
func (a *aqm) acts() bool { return a.owed || a.delay > maxBulkDelay }

// judge decides about a datagram of data.
func (a *aqm) judge(size int, tos byte) action {
	switch {
	case a.delay > maxDelay && a.messages > floodMessages, a.delay > maxBulkDelay && size >= bulkSize:
		return drop
	case !a.owed || size < bulkSize:
		return pass
	}
	if a.owed = false; tos&ECNMask == NotECT {
		return drop
	}
	return mark
}
