// Package disturbance measures, for each second of a run, how much the machines distorted what the workload experienced.
// An overloaded machine adds delays that the experiment did not ask for: a container waits for a CPU, or the emulator
// releases a delayed packet later than planned.
//
// A Meter collects observations, and gives each second a level from 0 to 1. A Report lists the seconds above Threshold,
// and sums them up as a Share of the run. For example, 4 seconds at level 0.5 in a run of 10 seconds give a Share of 0.2.
// That is above Limit, so the run is not valid.
//
// The package has no clock: all times are seconds on the run's timeline.
package disturbance

import (
	"cmp"
	"fmt"
	"math"
	"slices"
)

// Cause is a kind of disturbance.
type Cause string

// The causes, and what their level is.
const (
	CPU    Cause = "cpu"    // the share of the second in which a container waited for a CPU
	Late   Cause = "late"   // the share of a node's packets that were released late
	Probes Cause = "probes" // the share of a pod's RTT probes that were far from the RTT that the experiment specifies
	Stall  Cause = "stall"  // the share of the second in which a pod was not observed to run
)

const (
	// Threshold is the level above which a second is disturbed.
	Threshold = 0.25
	// Limit is the highest Share of a valid run.
	Limit = 0.1
	// LatePercent is the highest share of late packets in a valid run that has more than AllowedLate late packets.
	LatePercent = 10
	// AllowedLate is the number of late packets that any run may have.
	AllowedLate = 100
)

// leastTotal is the smallest denominator of a level, so that a few packets or one probe cannot make a second disturbed.
var leastTotal = map[Cause]float64{CPU: 1, Stall: 1, Late: 80, Probes: 4}

// Second is a disturbed second, with its highest level of all causes and subjects.
type Second struct {
	At      int     `json:"atSeconds"` // the beginning of the second
	Level   float64 `json:"level"`
	Cause   Cause   `json:"cause"`
	Subject string  `json:"subject"` // a container, node or pod
}

func (s Second) String() string {
	percent := 100 * s.Level
	switch s.Cause {
	case CPU:
		return fmt.Sprintf("%s waited for a CPU for %.0f %% of the time", s.Subject, percent)
	case Stall:
		return fmt.Sprintf("%s stood still, or was not observed, for %.0f %% of the time", s.Subject, percent)
	case Late:
		return fmt.Sprintf("node %s released %.0f %% of its packets late", s.Subject, percent)
	}
	return fmt.Sprintf("%.0f %% of the probes of %s were far from the target", percent, s.Subject)
}

// Report is the disturbance of a run while its results were measured.
type Report struct {
	Share   float64  `json:"share"`             // the sum of the levels of Seconds, divided by the measured time
	Seconds []Second `json:"seconds,omitempty"` // in ascending order
}

// String describes a Report that has Seconds.
func (r Report) String() string {
	worst := slices.MaxFunc(r.Seconds, func(a, b Second) int { return cmp.Compare(a.Level, b.Level) })
	return fmt.Sprintf("the disturbance was %.1f %%, in %d s of the run; at %d s, %v", 100*r.Share, len(r.Seconds), worst.At, worst)
}

// Affects reports whether a time is in a disturbed second, or in the second after it. An operation that the disturbance
// has delayed may complete in that following second.
func (r Report) Affects(at float64) bool {
	second := int(math.Floor(at))
	// Find the first disturbed second from second-1 on. The time is affected if that is second-1 or second.
	i, _ := slices.BinarySearchFunc(r.Seconds, second-1, func(s Second, at int) int { return cmp.Compare(s.At, at) })
	return i < len(r.Seconds) && r.Seconds[i].At <= second
}

// Meter adds up observations within the measured time.
type Meter struct {
	from, to float64          // the measured time
	counts   map[Second]count // by second, cause and subject; the keys have no Level
}

// count is the numerator and the denominator of a level.
type count struct{ bad, total float64 }

// NewMeter returns a Meter that ignores everything before from and after to.
func NewMeter(from, to float64) *Meter { return &Meter{from, to, map[Second]count{}} }

// Add records an observation: between from and to, bad out of total seconds, packets or probes were disturbed.
// Each second gets a part of both numbers, in proportion to its part of that period.
func (m *Meter) Add(cause Cause, subject string, from, to, bad, total float64) {
	end := min(to, m.to)
	for at := max(from, m.from); at < end; at = math.Floor(at) + 1 {
		part := (min(end, math.Floor(at)+1) - at) / (to - from)
		key := Second{At: int(math.Floor(at)), Cause: cause, Subject: subject}
		sum := m.counts[key]
		m.counts[key] = count{sum.bad + part*bad, sum.total + part*total}
	}
}

// Period is a time from From to To, which may be infinite.
type Period struct{ From, To float64 }

// AddStalls records as a stall all measured time after from, except the periods in awake.
// In those periods, the subject was observed to run.
func (m *Meter) AddStalls(subject string, from float64, awake []Period) {
	byStart := func(a, b Period) int { return cmp.Compare(a.From, b.From) }
	from = max(from, m.from)
	periods := slices.SortedFunc(slices.Values(awake), byStart)
	periods = append(periods, Period{m.to, m.to}) // an empty period ends the last stall
	for _, p := range periods {
		if to := min(p.From, m.to); to > from {
			m.Add(Stall, subject, from, to, to-from, to-from)
		}
		from = max(from, p.To)
	}
}

// Report returns the disturbed seconds.
func (m *Meter) Report() Report { return m.ReportOf(CPU, Stall, Late, Probes) }

// ReportOf is like Report, but considers only the given causes.
func (m *Meter) ReportOf(causes ...Cause) (r Report) {
	for s, c := range m.counts {
		// The level is the disturbed share, rounded to three decimals.
		s.Level = min(1, math.Round(1000*c.bad/max(c.total, leastTotal[s.Cause]))/1000)
		if s.Level > Threshold && slices.Contains(causes, s.Cause) {
			r.Seconds = append(r.Seconds, s)
		}
	}
	// Of the entries for one second, keep the entry with the highest level.
	slices.SortFunc(r.Seconds, func(a, b Second) int {
		return cmp.Or(a.At-b.At, cmp.Compare(b.Level, a.Level), cmp.Compare(a.Cause, b.Cause), cmp.Compare(a.Subject, b.Subject))
	})
	r.Seconds = slices.CompactFunc(r.Seconds, func(a, b Second) bool { return a.At == b.At })
	for _, s := range r.Seconds {
		r.Share = min(1, r.Share+s.Level/max(1, m.to-m.from))
	}
	return r
}
