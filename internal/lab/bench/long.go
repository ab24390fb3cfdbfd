//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/sleep"
)

// longRTTs are the round-trip times of the long lines.
var longRTTs = []time.Duration{20 * time.Millisecond, 100 * time.Millisecond, 300 * time.Millisecond}

// slowStartRTTs is the warm-up in round trips. Four streams that double their windows of ten segments
// fill 1 Gbit/s at 300 ms after ten; the rest is margin.
const slowStartRTTs = 16

// longSample is one upload.
type longSample struct{ warmUp, after part }

func (s longSample) afterWarmUp() float64 { return s.after.mbps() }
func (s longSample) fromStart() float64   { return s.warmUp.plus(s.after).mbps() }

// longLine is what was measured on one line.
type longLine struct {
	rtt, warmUp, window time.Duration
	results             map[string][]longSample
}

// measureLong runs one variant at a time, since each needs much of the CPUs.
func measureLong(ctx context.Context, o options, p programs, out io.Writer) (string, error) {
	var lines []longLine
	for _, rtt := range o.rtts {
		l := longLine{rtt: rtt, warmUp: max(o.duration, slowStartRTTs*rtt), window: 2 * o.duration, results: make(map[string][]longSample)}
		if err := l.measure(ctx, o, p, out); err != nil {
			return "", fmt.Errorf("at %v: %w", rtt, err)
		}
		lines = append(lines, l)
	}
	return longMarkdown(o.variants, lines), nil
}

func (l longLine) measure(ctx context.Context, o options, p programs, out io.Writer) (err error) {
	all, err := connectAll(ctx, o, o.variants, line{rate: 1e9, buffer: l.rtt, rtt: l.rtt}, p)
	defer func() { err = errors.Join(err, all.close()) }()
	if err != nil {
		return err
	}
	for round := range o.rounds {
		for _, name := range rotated(o.variants, round) {
			parts, err := all[slices.Index(o.variants, name)].load(ctx, load{warmUp: l.warmUp, parts: []time.Duration{l.window}})
			// What is in flight costs CPU time for one more round trip.
			if err := errors.Join(err, sleep.For(ctx, l.rtt)); err != nil {
				return fmt.Errorf("round %d, %s: %w", round+1, name, err)
			}
			s := longSample{parts[0], parts[1]}
			l.results[name] = append(l.results[name], s)
			fmt.Fprintf(out, "round %d/%d  %-14s  %v: %.0f Mbit/s, %.0f with the warm-up\n", round+1, o.rounds, name, l.rtt, s.afterWarmUp(), s.fromStart())
		}
	}
	return nil
}

func longMarkdown(names []string, lines []longLine) string {
	var b strings.Builder
	b.WriteString("\nGoodput in Mbit/s, median (smallest to largest):\n\n| variant |")
	for _, l := range lines {
		fmt.Fprintf(&b, " %v: %v after %v | with the warm-up |", l.rtt, l.window, l.warmUp)
	}
	b.WriteString("\n|---|" + strings.Repeat("---:|", 2*len(lines)) + "\n")
	for _, name := range names {
		fmt.Fprintf(&b, "| %s |", name)
		for _, l := range lines {
			fmt.Fprintf(&b, " %s | %.0f |", spreadOf(values(l.results[name], longSample.afterWarmUp)).digits(0), spreadOf(values(l.results[name], longSample.fromStart)).median)
		}
		b.WriteString("\n")
	}
	for _, l := range lines {
		b.WriteString(l.verdict(0.9, none) + l.verdict(1, rivalTunnels...))
	}
	return b.String()
}

// verdict holds meshd against the fastest of some variants; it is empty if they were not measured. It takes the whole
// transfer, because the part after the warm-up also counts data that had waited behind a lost packet.
func (l longLine) verdict(least float64, against ...string) string {
	best, ratio := "", 0.0
	for _, name := range against {
		if len(l.results[meshd]) == 0 || len(l.results[name]) == 0 {
			continue
		}
		theirs := values(l.results[name], longSample.fromStart)
		if x := ratioOf(values(l.results[meshd], longSample.fromStart), theirs).median; slices.Max(theirs) > 0 && (best == "" || x < ratio) {
			best, ratio = name, x
		}
	}
	if best == "" {
		return ""
	}
	if best != none {
		best = "the best rival, " + best
	}
	return fmt.Sprintf("\nGoal: at %v meshd has at least %.2f of the goodput of %s: %.3f, %s.\n", l.rtt, least, best, ratio, metIf(ratio >= least))
}
