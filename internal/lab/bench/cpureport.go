//go:build linux

package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
)

// cpuReport is the result of the section cpu.
type cpuReport struct {
	names   []string
	forms   []form
	costs   map[cell][]cost // by round
	uploads [][]upload      // by the index in uploadShaping, and by round
}

// cell is a place in the table of costs.
type cell struct{ form, variant string }

func (f form) unit() string {
	if f.perPacket {
		return "µs/packet"
	}
	return "s/GB"
}

// ratio compares two variants round by round. It reports false if one was not measured.
func (r cpuReport) ratio(form, variant, baseline string) (spread, bool) {
	ours, theirs := r.costs[cell{form, variant}], r.costs[cell{form, baseline}]
	if len(ours) == 0 || len(ours) != len(theirs) {
		return spread{}, false
	}
	return ratioOf(values(ours, cost.total), values(theirs, cost.total)), true
}

func (r cpuReport) markdown() string {
	return r.costTable() + r.uploadTable() + generated.Details + r.ratioTable()
}

func (r cpuReport) costTable() string {
	if len(r.costs) == 0 {
		return ""
	}
	var b strings.Builder
	fmt.Fprintf(&b, "\nCPU time of all tunnel processes, as the median of the rounds. In brackets is the part of the relay.\n\n| form | unit | %s |\n|---|---|%s\n",
		strings.Join(r.names, " | "), strings.Repeat("---:|", len(r.names)))
	for _, f := range r.forms {
		fmt.Fprintf(&b, "| %s | %s |", f.name, f.unit())
		for _, name := range r.names {
			rounds := r.costs[cell{f.name, name}]
			fmt.Fprintf(&b, " %.1f", generated.Median(values(rounds, cost.total)))
			if relay := len(sides()); len(rounds[0]) > relay {
				fmt.Fprintf(&b, " (%.1f)", generated.Median(values(rounds, func(c cost) float64 { return c[relay] })))
			}
			b.WriteString(" |")
		}
		b.WriteString("\n")
	}
	return b.String()
}

func (r cpuReport) addedLatency(shaping int) spread {
	return spreadOf(values(r.uploads[shaping], func(u upload) float64 { return u.addedMS }))
}

func (r cpuReport) uploadTable() string {
	if len(r.uploads) == 0 {
		return ""
	}
	var b strings.Builder
	b.WriteString("\nAn upload over TLS, median (smallest to largest):\n\n| `shaping.upload` | goodput, Mbit/s | ping p95 above idle, ms |\n|---|---:|---:|\n")
	for i, rounds := range r.uploads {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", uploadShaping[i], spreadOf(values(rounds, func(u upload) float64 { return u.mbps })).digits(1), r.addedLatency(i).digits(1))
	}
	return b.String()
}

// ratioTable has the ratios whose variants and forms were measured, and then a verdict for each ratio that has a goal.
func (r cpuReport) ratioTable() string {
	var rows, goals strings.Builder
	add := func(measure string, s spread) {
		fmt.Fprintf(&rows, "| %s | %s |\n", measure, s.digits(2))
	}
	const noGoal = 0
	compare := func(form, variant, baseline string, goal float64) {
		s, ok := r.ratio(form, variant, baseline)
		if !ok {
			return
		}
		measure := form + ": " + variant + " / " + baseline
		add(measure, s)
		if goal == noGoal {
			return
		}
		verdict := "missed"
		if s.median <= goal {
			verdict = "met"
		}
		fmt.Fprintf(&goals, "\nGoal: %s is at most %.2f: %.3f, %s.\n", measure, goal, s.median, verdict)
	}
	tcp := slices.DeleteFunc(slices.Clone(r.forms), func(f form) bool { return f.perPacket })
	for _, f := range tcp {
		compare(f.name, meshd, wireguard, 0.45)
	}
	for _, f := range tcp {
		best, worst := "", spread{}
		for _, rival := range cpuRivals {
			if s, ok := r.ratio(f.name, meshd, rival); ok && s.median > worst.median {
				best, worst = rival, s
			}
		}
		if best != "" {
			add(f.name+": meshd / the best rival, "+best, worst)
		}
	}
	compare(sparseForm, meshd, openvpnGCM, 1)
	compare(sparseForm, ourEndpoint, openvpnGCM, noGoal)
	compare(gsoForm, meshdRelayed, meshd, noGoal)
	compare(gsoForm, meshdTLS, meshd, 3)
	for _, f := range r.forms {
		compare(f.name, meshd, earlier, noGoal)
		compare(f.name, meshdACL, earlierACL, 1.05)
	}
	if rows.Len() == 0 {
		return ""
	}
	return "\nRatios are of CPU time, round by round; median (smallest to largest):\n\n| measure | ratio |\n|---|---:|\n" + rows.String() + goals.String()
}
