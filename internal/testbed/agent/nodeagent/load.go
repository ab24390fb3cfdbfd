package nodeagent

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/internal/testbed/agent/podshaper"
	"github.com/planetmesh/planetmesh/internal/testbed/agent/report"
)

// The agent cannot keep up if, within a report interval, it drops a packet or is late with more than a tenth of them.
// A few late packets are normal when the kernel runs other processes.
const (
	lateShare = 10
	minLate   = 20
)

// loadMeter judges the counters of shapers, once in each report interval.
type loadMeter struct {
	since   time.Time
	last    map[*podshaper.Shaper]podshaper.Counters
	verdict string
}

// overload says how the shapers failed to keep up in the last interval, or nothing.
func (m *loadMeter) overload(now time.Time, shapers map[netip.Addr]*podshaper.Shaper) string {
	if now.Sub(m.since) < report.Interval {
		return m.verdict
	}
	var sum podshaper.Counters
	current := make(map[*podshaper.Shaper]podshaper.Counters)
	for _, s := range shapers {
		c, last := s.Counters(), m.last[s]
		current[s] = c
		sum.Delivered += c.Delivered - last.Delivered
		sum.Late += c.Late - last.Late
		sum.Dropped += c.Dropped - min(c.Dropped, last.Dropped)
	}
	m.since, m.last, m.verdict = now, current, describeOverload(sum)
	return m.verdict
}

func describeOverload(c podshaper.Counters) string {
	if c.Dropped == 0 && (c.Late < minLate || c.Late <= c.Delivered/lateShare) {
		return ""
	}
	return fmt.Sprintf("the agent cannot keep up: in %v, %d of %d packets were more than %v late and %d were dropped; set a rate, or use fewer pods on the node",
		report.Interval, c.Late, c.Delivered, podshaper.Lateness, c.Dropped)
}
