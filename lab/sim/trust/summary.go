package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
)

// summary says what the runs did and checked, so that runs that tested nothing do not look clean.
type summary struct {
	seeds, broken                    int
	years                            float64
	tried, worked, checked, excluded map[string]int
}

func (s *summary) add(r schedule.Result) {
	if s.seeds++; r.Violation != nil {
		s.broken++
	}
	s.years += float64(r.Simulated) / float64(365*schedule.Day)
	s.tried, s.worked = sum(s.tried, r.Tried), sum(s.worked, r.Worked)
	s.checked, s.excluded = sum(s.checked, r.Checked), sum(s.excluded, r.Excluded)
}

func sum[K ~string](total map[string]int, counts map[K]int) map[string]int {
	if total == nil {
		total = make(map[string]int)
	}
	for k, n := range counts {
		total[string(k)] += n
	}
	return total
}

func (s *summary) print(out io.Writer, cpu time.Duration) {
	fmt.Fprintln(out, "steps that took effect, of those tried:")
	for i, op := range slices.Sorted(maps.Keys(s.tried)) {
		fmt.Fprintf(out, "  %-10s %5d/%-5d", op, s.worked[op], s.tried[op])
		if i%4 == 3 || i == len(s.tried)-1 {
			fmt.Fprintln(out)
		}
	}
	for _, table := range []struct {
		title  string
		counts map[string]int
	}{{"checks", s.checked}, {"exclusions", s.excluded}} {
		fmt.Fprintf(out, "%s:\n", table.title)
		for _, name := range slices.Sorted(maps.Keys(table.counts)) {
			fmt.Fprintf(out, "  %7d  %s\n", table.counts[name], name)
		}
	}
	fmt.Fprintf(out, "%.1f simulated years, %v of CPU time\n", s.years, cpu.Round(time.Second))
	fmt.Fprintf(out, "sim-trust: seeds %d broken %d\n", s.seeds, s.broken)
}
