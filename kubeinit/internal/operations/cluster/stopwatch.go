package cluster

import (
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/report"
)

// stopwatch times the phases that run outside of steps.
type stopwatch struct {
	began, last time.Time      // the start of the stopwatch, and the end of the last lap
	laps        []report.Phase // the total time of each phase, in the order of its first lap
}

func newStopwatch() *stopwatch {
	now := time.Now()
	return &stopwatch{began: now, last: now}
}

// lap adds the time since the last lap to the named phase. A nil stopwatch does nothing.
func (s *stopwatch) lap(name phase.Name) {
	if s == nil {
		return
	}
	now := time.Now()
	took := now.Sub(s.last)
	s.last = now
	for i := range s.laps {
		if s.laps[i].Name == report.Text(name) {
			s.laps[i].Took += took
			return
		}
	}
	s.laps = append(s.laps, report.Phase{Name: report.Text(name), Took: took})
}

// phases returns the times of all phases: first the phases of the stopwatch, and then the phases that only steps of r have.
// Each group is in the order of phase.Order.
func (s *stopwatch) phases(r *phase.Result) []report.Phase {
	out := slices.Clone(s.laps)
	slices.SortStableFunc(out, func(a, b report.Phase) int { return phaseIndex(a.Name) - phaseIndex(b.Name) })
	var timed []report.Phase
	for _, p := range r.Phases {
		if i := slices.IndexFunc(out, func(o report.Phase) bool { return o.Name == report.Text(p.Phase) }); i >= 0 {
			out[i].Took += p.Duration // the phase runs partly in steps, and partly outside of steps
			continue
		}
		timed = append(timed, report.Phase{Name: report.Text(p.Phase), Took: p.Duration})
	}
	slices.SortStableFunc(timed, func(a, b report.Phase) int { return phaseIndex(a.Name) - phaseIndex(b.Name) })
	return append(out, timed...)
}

// phaseIndex returns the position of a phase in phase.Order. Other names sort last.
func phaseIndex(name report.Text) int {
	if i := slices.Index(phase.Order, phase.Name(name)); i >= 0 {
		return i
	}
	return len(phase.Order)
}
