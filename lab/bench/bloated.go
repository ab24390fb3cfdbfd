//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/generated"
)

// bloatedLine is a modem with a buffer that is too large.
var bloatedLine = line{rate: 50e6, buffer: 250 * time.Millisecond}

// Names of the variants with shaping.
const (
	meshdConfigured = "meshd-47mbit"
	meshdAuto       = "meshd-auto"
)

var shapedVariants = map[string]variant{
	meshdConfigured: mesh{config: "shaping: {upload: 47mbit}"}.variant(),
	meshdAuto:       mesh{config: "shaping: {upload: auto}"}.variant(),
}

// bloatedSample is one round of one variant.
type bloatedSample struct {
	idle       time.Duration // median round-trip time
	full, half part          // before and after the line's rate is halved
}

func (s bloatedSample) atFullRate() part { return s.full }
func (s bloatedSample) atHalfRate() part { return s.half }
func (s bloatedSample) whole() part      { return s.full.plus(s.half) }

// aboveIdle is the 95th percentile of a part's pings, less the idle round-trip time, in ms.
func (s bloatedSample) aboveIdle(p part) float64 {
	return (generated.Percentile(p.rtts, 95) - s.idle).Seconds() * 1e3
}

// bloatedReport is the result of the section.
type bloatedReport struct {
	names   []string
	results map[string][]bloatedSample
	phase   time.Duration // of the warm-up, and of each rate
	busy    []float64     // share of the machine's CPU time, by round
}

// measureBloated runs all variants at the same time: the line limits them, not the CPUs. Each round has
// new gateways, so that automatic shaping begins without knowing the line.
func measureBloated(ctx context.Context, o options, p programs, out io.Writer) (string, error) {
	r := bloatedReport{names: slices.Concat(o.variants, o.shaped), results: make(map[string][]bloatedSample), phase: 10 * o.duration}
	for round := range o.rounds {
		samples, busy, err := r.round(ctx, o, p)
		if err != nil {
			return "", fmt.Errorf("round %d: %w", round+1, err)
		}
		r.busy = append(r.busy, busy)
		for i, s := range samples {
			r.results[r.names[i]] = append(r.results[r.names[i]], s)
			fmt.Fprintf(out, "round %d/%d  %-14s  idle %v; %.1f Mbit/s, p95 +%.1f ms; at half the rate %.1f Mbit/s, p95 +%.1f ms\n",
				round+1, o.rounds, r.names[i], s.idle, s.full.mbps(), s.aboveIdle(s.full), s.half.mbps(), s.aboveIdle(s.half))
		}
	}
	return r.markdown(), nil
}

func (r bloatedReport) round(ctx context.Context, o options, p programs) (samples []bloatedSample, busy float64, err error) {
	all, err := connectAll(ctx, o, r.names, bloatedLine, p)
	defer func() { err = errors.Join(err, all.close()) }()
	if err != nil {
		return nil, 0, err
	}
	samples = make([]bloatedSample, len(all))
	err = forEach(r.names, func(i int) error {
		idle, err := all[i].idle(ctx)
		samples[i].idle = generated.Percentile(idle, 50)
		return err
	})
	if err != nil {
		return nil, 0, err
	}
	busy, err = busyDuring(func() error {
		return forEach(r.names, func(i int) error {
			parts, err := all[i].load(ctx, load{
				warmUp: r.phase, parts: []time.Duration{r.phase, r.phase}, interval: 20 * time.Millisecond,
				between: func() error { return bloatedLine.setRate(ctx, all[i].world, bloatedLine.rate/2) },
			})
			if err == nil {
				samples[i].full, samples[i].half = parts[1], parts[2]
			}
			return err
		})
	})
	return samples, busy, err
}

// busyDuring returns the share of the machine's CPU time that was used while f ran.
func busyDuring(f func() error) (float64, error) {
	var idle, total [2]float64
	read := func(i int) error {
		text, err := os.ReadFile("/proc/stat") // proc_stat(5)
		if err != nil {
			return err
		}
		var user, nice, system, iowait, irq, softirq, steal float64
		_, err = fmt.Sscanf(string(text), "cpu %f %f %f %f %f %f %f %f", &user, &nice, &system, &idle[i], &iowait, &irq, &softirq, &steal)
		total[i] = user + nice + system + idle[i] + iowait + irq + softirq + steal
		return err
	}
	err := errors.Join(read(0), f(), read(1))
	return 1 - (idle[1]-idle[0])/(total[1]-total[0]), err
}

func (r bloatedReport) goodput(name string, of func(bloatedSample) part) []float64 {
	return values(r.results[name], func(s bloatedSample) float64 { return of(s).mbps() })
}

func (r bloatedReport) latency(name string, of func(bloatedSample) part) spread {
	return spreadOf(values(r.results[name], func(s bloatedSample) float64 { return s.aboveIdle(of(s)) }))
}

func (r bloatedReport) markdown() string {
	var b strings.Builder
	fmt.Fprintf(&b, "\nGoodput in Mbit/s and ping p95 above idle in ms, median (smallest to largest); %v for each phase. The CPUs were %.0f %% busy.\n\n",
		r.phase, 100*generated.Median(r.busy))
	b.WriteString("| variant | 50 Mbit/s: goodput | p95 | halved midway: goodput | p95 | second half alone: goodput | p95 |\n|---|---:|---:|---:|---:|---:|---:|\n")
	for _, name := range r.names {
		fmt.Fprintf(&b, "| %s |", name)
		for _, of := range []func(bloatedSample) part{bloatedSample.atFullRate, bloatedSample.whole, bloatedSample.atHalfRate} {
			fmt.Fprintf(&b, " %.1f | %s |", generated.Median(r.goodput(name, of)), r.latency(name, of).digits(1))
		}
		b.WriteString("\n")
	}
	for _, name := range []string{meshdConfigured, meshdAuto} {
		if len(r.results[name]) == 0 || len(r.results[none]) == 0 {
			continue
		}
		full := ratioOf(r.goodput(name, bloatedSample.atFullRate), r.goodput(none, bloatedSample.atFullRate))
		halved := ratioOf(r.goodput(name, bloatedSample.whole), r.goodput(none, bloatedSample.whole))
		fmt.Fprintf(&b, "\n%s / %s: goodput %s at 50 Mbit/s, and %s with the rate halved midway.\n", name, none, full, halved)
	}
	return b.String()
}
