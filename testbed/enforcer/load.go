//go:build linux

package enforcer

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/podshaper"
	"github.com/planetmesh/planetmesh/testbed/report"
)

// The shapers run in user space, so a busy node distorts the emulation: packets leave later than their link says, or are
// dropped. The agent reports an overload if, within a report interval, it drops a packet or is late with more than a
// tenth of the packets. A few late packets are normal when the kernel runs other processes.
const (
	lateShare = 10 // one packet in so many may be late
	minLate   = 20 // fewer late packets are never an overload
)

// counted is a podshaper.Shaper. Its counters can still be read after Close.
type counted interface{ Counters() podshaper.Counters }

// loadMeter adds up the counters of all shapers that a Planet has had, and judges them once in each report interval.
type loadMeter struct {
	last  map[counted]podshaper.Counters // the last reading of each shaper that was open at the last count
	total podshaper.Counters

	since   time.Time          // when the counters were last judged
	judged  podshaper.Counters // the total at that time
	verdict string             // the result of describeOverload at that time
}

// count brings the total up to date, and returns it. shapers are the open shapers. A shaper that was closed since the last
// call is read one last time, so that the total includes its final packets.
func count[S counted](m *loadMeter, shapers map[netip.Addr]S) planetapi.Counters {
	current := make(map[counted]podshaper.Counters)
	for _, s := range shapers {
		current[s] = m.read(s)
		delete(m.last, s)
	}
	for s := range m.last { // Only the closed shapers are left.
		m.read(s)
	}
	m.last = current
	return planetapi.Counters{Packets: int64(m.total.Delivered), Late: int64(m.total.Late), Dropped: int64(m.total.Dropped)}
}

// read adds to the total what a shaper has counted since its last reading, and returns the new reading.
func (m *loadMeter) read(s counted) podshaper.Counters {
	c, last := s.Counters(), m.last[s]
	c.Dropped = max(c.Dropped, last.Dropped) // Dropped includes a counter of the kernel, which is gone once the queue is closed.
	m.total.Delivered += c.Delivered - last.Delivered
	m.total.Late += c.Late - last.Late
	m.total.Dropped += c.Dropped - last.Dropped
	return c
}

// overload says how the shapers failed to keep up in the last report interval, and returns "" if they kept up.
func (m *loadMeter) overload(now time.Time, shapers map[netip.Addr]*podshaper.Shaper) string {
	if now.Sub(m.since) >= report.Interval {
		count(m, shapers)
		m.verdict = describeOverload(podshaper.Counters{
			Delivered: m.total.Delivered - m.judged.Delivered, Late: m.total.Late - m.judged.Late, Dropped: m.total.Dropped - m.judged.Dropped,
		})
		m.since = now
		m.judged = m.total
	}
	return m.verdict
}

// describeOverload returns the message for the counters of one report interval, or "" if they show no overload.
func describeOverload(c podshaper.Counters) string {
	tooManyLate := c.Late >= minLate && c.Late > c.Delivered/lateShare
	if c.Dropped == 0 && !tooManyLate {
		return ""
	}
	return fmt.Sprintf(planetapi.Overload+": in %v, %d of %d packets were late and %d were dropped; set a rate, or use fewer pods on the node",
		report.Interval, c.Late, c.Delivered, c.Dropped)
}
