//go:build linux

package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// judgedFactor is how many times options.duration a flow lasts whose figure has a goal. One second varies too much for a verdict.
const judgedFactor = 5

// These variants have flows of that length in the sections lan and cpu. In the section hub, the largest hubs have.
var (
	judgedByRate = []string{tailscale, meshd}
	judgedByCPU  = []string{meshd, meshdChaCha20, meshdNoAVX2, earlier, earlierNoAVX2}
)

// flowLength is how long the bulk traffic of a variant is measured.
func flowLength(variant string, judged []string, duration time.Duration) time.Duration {
	if slices.Contains(judged, variant) {
		return judgedFactor * duration
	}
	return duration
}

// These are the upper limits for ratios of CPU time and of delay.
const (
	goalNoWorse   = 1.0
	goalManyPeers = 1.5
	// The limits for bulk TCP are relative to 0.6.0, which has only ChaCha20-Poly1305.
	goalBulk            = 0.72
	goalBulkWithoutAVX2 = 0.55
)

// These are lower limits.
const (
	goalRate     = 2.0 // relative to Tailscale's fork
	goalFairness = 0.9
)

// goal is a figure with its limit.
type goal struct {
	measure string
	ratio   spread
	limit   float64
	atLeast bool // limit is a lower limit
}

type goals []goal

// add compares two variants round by round, if both variants were measured.
func (all *goals) add(measure string, rounds, baseline []float64, limit float64) {
	if len(rounds) > 0 && len(rounds) == len(baseline) {
		*all = append(*all, goal{measure, ratioOf(rounds, baseline), limit, false})
	}
}

// addMinimum adds a figure that must reach a limit.
func (all *goals) addMinimum(measure string, figure spread, limit float64) {
	*all = append(*all, goal{measure, figure, limit, true})
}

func (g goal) bound() string {
	if g.atLeast {
		return "at least"
	}
	return "at most"
}

func (g goal) verdict() string {
	switch {
	case g.atLeast && g.ratio.median >= g.limit, !g.atLeast && g.ratio.median <= g.limit:
		return "met"
	case g.atLeast && g.ratio.most >= g.limit:
		return "below, but within the spread of the rounds"
	case !g.atLeast && g.ratio.least <= g.limit:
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
	b.WriteString("\n| round by round; CPU time unless named otherwise | median (smallest to largest) |\n|---|---:|\n")
	for _, g := range all {
		fmt.Fprintf(&b, "| %s | %s |\n", g.measure, g.ratio.digits(2))
	}
	b.WriteString("\n")
	for _, g := range all {
		fmt.Fprintf(&b, "Goal: %s is %s %.2f: %.3f, %s.\n", g.measure, g.bound(), g.limit, g.ratio.median, g.verdict())
	}
	return b.String()
}
