//go:build linux

package main

import (
	"fmt"
	"strings"
)

// These are the upper limits for ratios of CPU time.
const (
	goalNoWorse   = 1.0
	goalManyPeers = 1.5
)

// goal is a ratio of CPU time with its limit.
type goal struct {
	measure string
	ratio   spread
	limit   float64
}

type goals []goal

// add compares two variants round by round, if both variants were measured.
func (all *goals) add(measure string, rounds, baseline []float64, limit float64) {
	if len(rounds) > 0 && len(rounds) == len(baseline) {
		*all = append(*all, goal{measure, ratioOf(rounds, baseline), limit})
	}
}

func (g goal) verdict() string {
	switch {
	case g.ratio.median <= g.limit:
		return "met"
	case g.ratio.least <= g.limit:
		return "above, but within the spread of the rounds"
	}
	return "missed"
}

// markdown has a table of the ratios, and the verdicts, which only the terminal shows.
func (all goals) markdown() string {
	if len(all) == 0 {
		return ""
	}
	var b strings.Builder
	b.WriteString("\n| CPU time, round by round | median (smallest to largest) |\n|---|---:|\n")
	for _, g := range all {
		fmt.Fprintf(&b, "| %s | %s |\n", g.measure, g.ratio.digits(2))
	}
	b.WriteString("\n")
	for _, g := range all {
		fmt.Fprintf(&b, "Goal: %s is at most %.2f: %.3f, %s.\n", g.measure, g.limit, g.ratio.median, g.verdict())
	}
	return b.String()
}
