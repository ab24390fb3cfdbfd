//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// These times are multiples of options.duration.
const (
	settlingFactor = 45  // until new gateways have finished their first exchanges
	idleFactor     = 120 // one round; Go's runtime collects garbage every two minutes
)

var idleVariants = []string{wireguard, tailscale, meshd, earlier}

// idleUsage is what the processes of a variant have used up to some time.
type idleUsage struct {
	cpu     time.Duration
	wakeUps int
}

// idleReport is the result of the section idle. Its figures are of one gateway, by variant and round.
type idleReport struct {
	names       []string
	msPerMinute map[string][]float64
	wakeUps     map[string][]float64 // in a second
}

// measureIdle runs all variants at the same time, without traffic.
func measureIdle(ctx context.Context, o options, p programs, out io.Writer) (_ string, err error) {
	r := idleReport{names: o.chosenOf(idleVariants), msPerMinute: make(map[string][]float64), wakeUps: make(map[string][]float64)}
	all, err := connectAll(ctx, o, r.names, line{}, p)
	defer func() { err = errors.Join(err, all.close()) }()
	if err != nil {
		return "", err
	}
	before, err := all.idleUsageAfter(ctx, settlingFactor*o.duration)
	if err != nil {
		return "", err
	}
	window := idleFactor * o.duration
	for round := range o.rounds {
		after, err := all.idleUsageAfter(ctx, window)
		if err != nil {
			return "", err
		}
		for i, name := range r.names {
			ofAllGateways := window * time.Duration(len(all[i].processes))
			ms := (after[i].cpu - before[i].cpu).Seconds() * 1e3 / ofAllGateways.Minutes()
			wakeUps := float64(after[i].wakeUps-before[i].wakeUps) / ofAllGateways.Seconds()
			r.msPerMinute[name] = append(r.msPerMinute[name], ms)
			r.wakeUps[name] = append(r.wakeUps[name], wakeUps)
			fmt.Fprintf(out, "round %d/%d  %-14s  %.1f ms a minute, %.1f wake-ups a second\n", round+1, o.rounds, name, ms, wakeUps)
		}
		before = after
	}
	return r.markdown(), forEach(r.names, func(i int) error { return all[i].checkPath(ctx) })
}

func (all beds) idleUsageAfter(ctx context.Context, pause time.Duration) ([]idleUsage, error) {
	if err := sleep.For(ctx, pause); err != nil {
		return nil, err
	}
	usages := make([]idleUsage, len(all))
	for i, b := range all {
		cpu, err := b.cpu()
		if err != nil {
			return nil, err
		}
		for j, p := range b.processes {
			wakeUps, err := countWakeUps(p.Pid())
			if err != nil {
				return nil, err
			}
			usages[i].cpu += cpu[j]
			usages[i].wakeUps += wakeUps
		}
	}
	return usages, nil
}

// countWakeUps returns the voluntary context switches of all threads of a process (proc_pid_status(5)).
func countWakeUps(pid int) (total int, _ error) {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid)) // the pattern is valid
	for _, path := range threads {
		text, err := os.ReadFile(path)
		if err != nil {
			return 0, err
		}
		_, value, _ := strings.Cut(string(text), "\nvoluntary_ctxt_switches:")
		var switches int
		if _, err := fmt.Sscan(value, &switches); err != nil {
			return 0, fmt.Errorf("%s: %w", path, err)
		}
		total += switches
	}
	return total, nil
}

func (r idleReport) markdown() string {
	var b strings.Builder
	b.WriteString("\nOne gateway, median (smallest to largest):\n\n| variant | CPU ms a minute | wake-ups a second |\n|---|---:|---:|\n")
	for _, name := range r.names {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", name, spreadOf(r.msPerMinute[name]).digits(1), spreadOf(r.wakeUps[name]).digits(1))
	}
	var all goals
	all.add("idle: "+meshd+" / "+earlier, r.msPerMinute[meshd], r.msPerMinute[earlier], goalNoWorse)
	return b.String() + all.markdown()
}
