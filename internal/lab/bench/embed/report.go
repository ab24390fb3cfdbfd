//go:build linux

package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
)

// Our goals besides those of paths.
const (
	heapGoal  = 8   // MB
	firstGoal = 100 // ms
)

// report returns a Markdown table, and a line for each goal.
func report(all []samples) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Machine: %s. Command: `make bench-embed`, %s. Medians of %d rounds (smallest to largest).\n\n| |",
		generated.Machine(), time.Now().Format(time.DateOnly), len(all[0].first))
	for _, l := range libraries {
		fmt.Fprintf(&b, " %s |", l.title)
	}
	b.WriteString("\n|---|" + strings.Repeat("---:|", len(libraries)) + "\n")
	row := func(title string, digits int, of func(samples) []float64) (medians []float64) {
		fmt.Fprintf(&b, "| %s |", title)
		for _, s := range all {
			v := of(s)
			medians = append(medians, generated.Median(v))
			fmt.Fprintf(&b, " %.*f (%.*f to %.*f) |", digits, generated.Median(v), digits, slices.Min(v), digits, slices.Max(v))
		}
		b.WriteString("\n")
		return medians
	}
	var goals strings.Builder
	goal := func(met bool, format string, args ...any) {
		fmt.Fprintf(&goals, "Goal %s: %s\n", map[bool]string{true: "met", false: "MISSED"}[met], fmt.Sprintf(format, args...))
	}
	for n, path := range paths {
		ms := path.rtt.Milliseconds()
		rate := row(fmt.Sprintf("TCP at %d ms, Mbit/s", ms), 0, func(s samples) []float64 { return s.rate[n] })
		goal(rate[0] >= path.goal*rate[1], "%.1f times wireguard-go at %d ms, want %.1f", rate[0]/rate[1], ms, path.goal)
		goal(rate[0] > rate[2], "%.2f times tsnet at %d ms, want more than 1", rate[0]/rate[2], ms)
	}
	row("CPU seconds per GB at 0 ms, both ends", 1, func(s samples) []float64 { return s.cpu[0] })
	heap := row("heap of an idle client, MB", 1, func(s samples) []float64 { return s.heap })[0]
	goal(heap <= heapGoal, "%.1f MB of heap, want %d at most", heap, heapGoal)
	first := row("first request after the start, ms", 0, func(s samples) []float64 { return s.first })[0]
	goal(first <= firstGoal, "first request after %.0f ms, want %d at most", first, firstGoal)
	return b.String() + "\n" + goals.String()
}
