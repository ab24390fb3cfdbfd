//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/generated"
)

var (
	hubRivals   = []string{wireguard, tailscale, nebula}
	hubVariants = append(slices.Clone(hubRivals), meshd)
	hubSizes    = []int{1, 10, 100} // busy peers
)

// hubCase is one world of the section hub.
type hubCase struct {
	variant string
	busy    int
}

// direction says what the hub does with the payload.
type direction string

const (
	hubSends    direction = "sends"
	hubReceives direction = "receives"
)

var directions = []direction{hubSends, hubReceives}

// hubRow is a row of the section's table.
type hubRow struct {
	hubCase
	direction direction
}

// hubSample is one round of a row.
type hubSample struct {
	gbps            float64
	cpuPerGB        float64 // seconds of the hub's process
	memoryMiB       float64 // resident, of that process
	fairness        float64
	medianMS, p95MS float64 // of the quiet peer's pings
}

// hubReport is the result of the section hub.
type hubReport struct {
	cases   []hubCase
	results map[hubRow][]hubSample // by round
}

// measureHub keeps all worlds, and loads one world at a time.
func measureHub(ctx context.Context, o options, p programs, out io.Writer) (_ string, err error) {
	r := hubReport{results: make(map[hubRow][]hubSample)}
	for _, busy := range o.peers {
		for _, name := range o.chosenOf(hubVariants) {
			r.cases = append(r.cases, hubCase{name, busy})
		}
	}
	all := make(beds, len(r.cases))
	defer func() { err = errors.Join(err, all.close()) }()
	for i, c := range slices.Backward(r.cases) { // the largest mesh converges while the other worlds start
		fmt.Fprintf(out, "starting %s with %d busy peers\n", c.variant, c.busy)
		if all[i], err = connectHub(ctx, c, p); err != nil {
			return "", fmt.Errorf("%v: %w", c, err)
		}
	}
	settled := time.Now().Add(settlingFactor * o.duration)
	for _, busy := range o.peers {
		length := o.duration
		if busy == slices.Max(o.peers) { // only the largest hub has goals for its fairness and delay
			length *= judgedFactor
			if err := sleep.For(ctx, time.Until(settled)); err != nil {
				return "", err
			}
		}
		if err := r.measureSize(ctx, o, all, busy, length, out); err != nil {
			return "", err
		}
	}
	return r.markdown(), nil
}

// measureSize runs all rounds of the hubs with so many busy peers. all has the worlds of r.cases.
func (r hubReport) measureSize(ctx context.Context, o options, all beds, busy int, length time.Duration, out io.Writer) error {
	for round := range o.rounds {
		for _, d := range directions {
			for _, name := range rotated(o.chosenOf(hubVariants), round) {
				row := hubRow{hubCase{name, busy}, d}
				b := all[slices.Index(r.cases, row.hubCase)]
				s, err := b.loadHub(ctx, row, o.duration, length)
				if err != nil {
					return fmt.Errorf("round %d, %v: %w%s", round+1, row, err, b.logs())
				}
				r.results[row] = append(r.results[row], s)
				fmt.Fprintf(out, "round %d/%d  %-14s  %3d peers  %-8s  %.2f\n", round+1, o.rounds, name, busy, d, s)
			}
		}
	}
	return nil
}

// loadHub runs one TCP flow for each busy peer, and measures for the given length after a warm-up of half the duration.
func (b bed) loadHub(ctx context.Context, row hubRow, duration, length time.Duration) (s hubSample, err error) {
	const pingInterval = 10 * time.Millisecond
	flows := make([]tcpFlow, row.busy)
	for i := range flows {
		flows[i] = tcpFlow{client: hubPeer(i + 1).host(), download: row.direction == hubSends, received: new(atomic.Int64)}
	}
	var echoes []echo
	err = b.during(ctx, tcpTraffic(flows), duration+length, func(ctx context.Context) error {
		if err := sleep.For(ctx, duration/2); err != nil {
			return err
		}
		before, errBefore := b.cpu()
		began := time.Now()
		takeReceived(flows)
		var errPing error
		echoes, errPing = b.ping(ctx, int(length/pingInterval), pingInterval)
		bytes := takeReceived(flows)
		after, errAfter := b.cpu()
		var process sample
		if err := errors.Join(errBefore, errPing, errAfter, b.resident(&process)); err != nil {
			return err
		}
		gigabytes := sum(bytes) / 1e9
		if gigabytes == 0 {
			return errors.New("nothing arrived")
		}
		s.gbps = 8 * gigabytes / time.Since(began).Seconds()
		s.cpuPerGB = (after[0] - before[0]).Seconds() / gigabytes
		s.memoryMiB = float64(process.memory) / (1 << 20)
		s.fairness = jainIndex(bytes)
		return nil
	})
	var rtts []time.Duration
	for _, e := range echoes {
		rtts = append(rtts, e.rtt)
	}
	if err != nil {
		return s, err
	}
	s.medianMS = generated.Percentile(rtts, 50).Seconds() * 1e3
	s.p95MS = generated.Percentile(rtts, 95).Seconds() * 1e3
	return s, sleep.For(ctx, duration/5) // the queues of the tunnel drain
}

// takeReceived returns the bytes of each flow since the last call.
func takeReceived(flows []tcpFlow) []float64 {
	return values(flows, func(f tcpFlow) float64 { return float64(f.received.Swap(0)) })
}

// jainIndex is 1 for equal shares, and 1/n if one of n shares has everything (RFC 5166, section 2.3).
func jainIndex(shares []float64) float64 {
	squares := values(shares, func(share float64) float64 { return share * share })
	return sum(shares) * sum(shares) / (float64(len(shares)) * sum(squares))
}

func (r hubReport) markdown() string {
	var b strings.Builder
	b.WriteString("\nMedians of the rounds:\n\n" +
		"| the hub | busy peers | variant | Gbit/s | CPU s/GB | memory MiB | fairness | quiet peer: RTT median ms | RTT p95 ms |\n" +
		"|---|---:|---|---:|---:|---:|---:|---:|---:|\n")
	for _, d := range directions {
		for _, c := range r.cases {
			median := func(figure func(hubSample) float64) float64 {
				return generated.Median(values(r.results[hubRow{c, d}], figure))
			}
			fmt.Fprintf(&b, "| %s | %d | %s | %.2f | %.2f | %.0f | %.2f | %.1f | %.1f |\n", d, c.busy, c.variant,
				median(func(s hubSample) float64 { return s.gbps }),
				median(func(s hubSample) float64 { return s.cpuPerGB }),
				median(func(s hubSample) float64 { return s.memoryMiB }),
				median(func(s hubSample) float64 { return s.fairness }),
				median(func(s hubSample) float64 { return s.medianMS }),
				median(func(s hubSample) float64 { return s.p95MS }))
		}
	}
	return b.String() + r.goals().markdown()
}

func (r hubReport) goals() (all goals) {
	for _, d := range directions {
		cpu := func(c hubCase) []float64 {
			return values(r.results[hubRow{c, d}], func(s hubSample) float64 { return s.cpuPerGB })
		}
		r.addSharingGoals(&all, d)
		all.add(fmt.Sprintf("the hub %s: meshd with 100 peers / 1 peer", d), cpu(hubCase{meshd, 100}), cpu(hubCase{meshd, 1}), goalManyPeers)
		for _, c := range r.cases {
			if c.variant != meshd {
				all.add(fmt.Sprintf("the hub %s, %d busy: meshd / %s", d, c.busy, c.variant), cpu(hubCase{meshd, c.busy}), cpu(c), goalNoWorse)
			}
		}
	}
	return all
}

// addSharingGoals adds the fairness and the quiet peer's RTT of the largest hub.
func (r hubReport) addSharingGoals(all *goals, d direction) {
	busy := slices.Max(hubSizes)
	of := func(variant string, figure func(hubSample) float64) []float64 {
		return values(r.results[hubRow{hubCase{variant, busy}, d}], figure)
	}
	row := fmt.Sprintf("the hub %s, %d busy", d, busy)
	if fairness := of(meshd, func(s hubSample) float64 { return s.fairness }); len(fairness) > 0 {
		all.addMinimum(row+": fairness of meshd", spreadOf(fairness), goalFairness)
	}
	median := func(s hubSample) float64 { return s.medianMS }
	p95 := func(s hubSample) float64 { return s.p95MS }
	for _, rival := range hubRivals {
		all.add(row+": median RTT of the quiet peer, meshd / "+rival, of(meshd, median), of(rival, median), goalNoWorse)
		all.add(row+": p95 RTT of the quiet peer, meshd / "+rival, of(meshd, p95), of(rival, p95), goalNoWorse)
	}
}
