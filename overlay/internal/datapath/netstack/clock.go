package netstack

import (
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
)

// slotClock is gVisor's clock in a testing/synctest bubble. After SendInOrder, its timers expire only at one point of a time slot.
//
// On a link without jitter, the retransmission timeout converges to the RTT. The timer would then expire at the instant at
// which the ACK arrives, and the scheduler would decide whether the segment is sent again.
type slotClock struct {
	tcpip.Clock
	link *link
}

// newClock returns the clock for a stack with a link.
func newClock(l *link) tcpip.Clock {
	if !inBubble() {
		return tcpip.NewStdClock()
	}
	return slotClock{tcpip.NewStdClock(), l}
}

// AfterFunc implements tcpip.Clock.
func (c slotClock) AfterFunc(d time.Duration, f func()) tcpip.Timer {
	return slotTimer{c.Clock.AfterFunc(c.align(d), f), c}
}

// align extends a timeout so that it expires at 7/9 of a slot. That is no round number, so it does not coincide with
// the delay of a link.
func (c slotClock) align(d time.Duration) time.Duration {
	slot := time.Duration(c.link.slot.Load())
	if slot == 0 {
		return d
	}
	due := time.Now().Add(d)
	intoSlot := due.Sub(due.Truncate(slot))
	return d + (slot+slot*7/9-intoSlot)%slot
}

// slotTimer is a timer of slotClock. It aligns the timeout of each Reset, too.
type slotTimer struct {
	tcpip.Timer
	clock slotClock
}

// Reset implements tcpip.Timer.
func (t slotTimer) Reset(d time.Duration) { t.Timer.Reset(t.clock.align(d)) }
