//go:build linux

package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/generated"
)

// markdown renders the report.
func markdown(all []figure, day time.Time) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Command: `%s`, %s.\n\n", typed(), day.Format(time.DateOnly))
	b.WriteString("| method | runs | init to seven nodes ready, s: median (smallest to largest) | CPU s of the machines | their memory, MiB |\n|---|---:|---:|---:|---:|\n")
	for _, w := range variants {
		mine := of(all, w.name)
		fmt.Fprintf(&b, "| %s | %d | %s | %s | %s |\n", w.name, len(mine),
			spread(mine, 0, func(f figure) float64 { return f.took.Seconds() }),
			spread(mine, 0, func(f figure) float64 { return f.usage.CPU.Seconds() }),
			spread(mine, 0, func(f figure) float64 { return float64(f.usage.Memory) / (1 << 20) }))
	}
	kubeinit := of(all, "kubeinit")
	took, cpu := func(f figure) float64 { return f.took.Seconds() }, func(f figure) float64 { return f.usage.CPU.Seconds() }
	if script := of(all, "script"); len(script) > 0 {
		fmt.Fprintf(&b, "\nkubeinit / script, round by round: %s.\n", spreadOf(ratios(kubeinit, script, took), 2))
	}
	if before := of(all, earlier); len(before) > 0 {
		fmt.Fprintf(&b, "\nkubeinit / earlier kubeinit, round by round: %s of the time, %s of the CPU time.\n",
			spreadOf(ratios(kubeinit, before, took), 2), spreadOf(ratios(kubeinit, before, cpu), 2))
	}
	fmt.Fprintf(&b, "\nkubeinit itself: %s s of CPU time, at most %s MiB.\n",
		spread(kubeinit, 1, func(f figure) float64 { return f.own.CPU.Seconds() }),
		spread(kubeinit, 0, func(f figure) float64 { return float64(f.own.Memory) / (1 << 20) }))
	b.WriteString(generated.Details + "\n")
	b.WriteString("| kubeinit's phase | s: median (smallest to largest) |\n|---|---:|\n")
	for i, p := range kubeinit[0].phases {
		fmt.Fprintf(&b, "| %s | %s |\n", p.name, spread(kubeinit, 1, func(f figure) float64 { return f.phases[i].took.Seconds() }))
	}
	return b.String()
}

// of are the figures of one variant, by round.
func of(all []figure, variant string) []figure {
	return slices.DeleteFunc(slices.Clone(all), func(f figure) bool { return f.variant != variant })
}

// ratios are those of two variants, round by round.
func ratios(a, b []figure, value func(figure) float64) []float64 {
	out := make([]float64, len(a))
	for i := range a {
		out[i] = value(a[i]) / value(b[i])
	}
	return out
}

func spread(all []figure, digits int, value func(figure) float64) string {
	values := make([]float64, len(all))
	for i, f := range all {
		values[i] = value(f)
	}
	return spreadOf(values, digits)
}

// spreadOf is "median (smallest to largest)".
func spreadOf(values []float64, digits int) string {
	s := slices.Sorted(slices.Values(values))
	middle := (s[(len(s)-1)/2] + s[len(s)/2]) / 2
	return fmt.Sprintf("%.*f (%.*f to %.*f)", digits, middle, digits, s[0], digits, s[len(s)-1])
}
