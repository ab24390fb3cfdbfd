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

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// longRTTs are the round-trip times of the long lines.
var longRTTs = []time.Duration{20 * time.Millisecond, 100 * time.Millisecond, 300 * time.Millisecond}

// The warm-up and each window, in round trips. Slow start fills the line after ten, but a stream that leaves slow start
// early, by loss or by HyStart, needs tens of seconds at 300 ms.
const (
	warmUpRTTs = 100
	windowRTTs = 10
)

// longLine is what was measured on one line.
type longLine struct {
	rtt, warmUp, window time.Duration
	results             map[string][]part // the windows
}

// measureLong runs one variant at a time, since each needs much of the CPUs. The rounds are consecutive windows of
// one upload, so that one warm-up serves all.
func measureLong(ctx context.Context, o options, p programs, out io.Writer) (string, error) {
	var lines []longLine
	for _, rtt := range o.rtts {
		l := longLine{rtt: rtt, warmUp: max(5*o.duration, warmUpRTTs*rtt), window: max(o.duration, windowRTTs*rtt), results: make(map[string][]part)}
		if o.quick {
			l.warmUp, l.window = o.duration, o.duration
		}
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
	for i, name := range o.variants {
		parts, err := all[i].load(ctx, load{warmUp: l.warmUp, parts: slices.Repeat([]time.Duration{l.window}, o.rounds)})
		// What is in flight costs CPU time for one more round trip.
		if err := errors.Join(err, sleep.For(ctx, l.rtt)); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		l.results[name] = parts[1:]
		fmt.Fprintf(out, "%-14s  %v: %.0f Mbit/s in the warm-up, then %.0f\n", name, l.rtt, parts[0].mbps(), values(parts[1:], part.mbps))
	}
	return nil
}

func longMarkdown(names []string, lines []longLine) string {
	var b strings.Builder
	b.WriteString("\nGoodput in Mbit/s, over all windows (slowest to fastest window):\n\n| variant |")
	for _, l := range lines {
		fmt.Fprintf(&b, " %v: windows of %v after %v |", l.rtt, l.window, l.warmUp)
	}
	b.WriteString("\n|---|" + strings.Repeat("---:|", len(lines)) + "\n")
	for _, name := range names {
		fmt.Fprintf(&b, "| %s |", name)
		for _, l := range lines {
			windows := spreadOf(values(l.results[name], part.mbps))
			fmt.Fprintf(&b, " %.0f (%.0f–%.0f) |", l.goodput(name), windows.least, windows.most)
		}
		b.WriteString("\n")
	}
	for _, l := range lines {
		b.WriteString(l.comparison(none) + l.comparison(wireguard, tailscale, nebula, openvpn))
	}
	return b.String()
}

// goodput is that of all windows in Mbit/s. A single window also counts data that had waited behind a lost packet.
func (l longLine) goodput(name string) float64 {
	var all part
	for _, window := range l.results[name] {
		all = all.plus(window)
	}
	return all.mbps()
}

// comparison is the ratio of meshd to the fastest of some variants; it is empty if they were not measured.
func (l longLine) comparison(against ...string) string {
	best, ratio := "", 0.0
	for _, name := range against {
		if len(l.results[meshd]) == 0 || len(l.results[name]) == 0 {
			continue
		}
		if x := l.goodput(meshd) / l.goodput(name); l.goodput(name) > 0 && (best == "" || x < ratio) {
			best, ratio = name, x
		}
	}
	if best == "" {
		return ""
	}
	if best != none {
		best = "the best rival, " + best
	}
	return fmt.Sprintf("\nAt %v, meshd has %.3f of the goodput of %s.\n", l.rtt, ratio, best)
}
