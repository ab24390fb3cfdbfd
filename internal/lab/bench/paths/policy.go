package main

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
)

const policyRounds = 21

// policy compares the CPU time of TCP transfers through three meshes, in turns: with 1,000 rules, without a policy, and
// of the released meshd with 1,000 rules.
func (b bench) policy(ctx context.Context) (string, error) {
	var withoutPolicy, ofRelease []float64
	measure := func(ctx context.Context, meshes ...*netlab.World) (err error) {
		for round := 0; err == nil && round < policyRounds; round++ {
			cost := make([]float64, len(meshes))
			for turn := 0; err == nil && turn < len(meshes); turn++ {
				i := (round + turn) % len(meshes)
				cost[i], err = ticksPerByte(ctx, meshes[i])
			}
			withoutPolicy, ofRelease = append(withoutPolicy, cost[0]/cost[1]), append(ofRelease, cost[0]/cost[2])
		}
		return err
	}
	err := b.withRules(ctx, 1000, func(ctx context.Context, long *netlab.World) error {
		return b.withRules(ctx, 0, func(ctx context.Context, none *netlab.World) error {
			return bench{*released, b.out}.withRules(ctx, 1000, func(ctx context.Context, old *netlab.World) error { return measure(ctx, long, none, old) })
		})
	})
	if err != nil {
		return "", err
	}
	text := fmt.Sprintf("CPU time of the whole machine for each GB of TCP, with 1,000 rules at both gateways, as the median of %d rounds:\n\n", policyRounds) +
		"| compared with | ratio | range |\n|---|---:|---:|\n"
	row := func(name string, ratios []float64) string {
		return fmt.Sprintf("| %s | %.3f | %.2f to %.2f |\n", name, generated.Median(ratios), slices.Min(ratios), slices.Max(ratios))
	}
	return text + row("no policy", withoutPolicy) + row("0.3.0 with the same rules", ofRelease) +
		goal(max(generated.Median(withoutPolicy), generated.Median(ofRelease)) <= 1.05, "ratios of 1.05 at most"), nil
}

// withRules calls f with two connected sites whose ACL has that many rules.
func (b bench) withRules(ctx context.Context, rules int, f func(context.Context, *netlab.World) error) error {
	return b.world(ctx, []meshlab.Site{{Name: "a"}, {Name: "b"}}, netlab.Link{}, func(ctx context.Context, w *meshlab.Internet) error {
		err := w.Connect(ctx)
		if err == nil && rules > 0 {
			err = w.SetACL(ctx, "b", meshlab.UnmatchedRules(rules-1), 4711)
		}
		if err != nil {
			return err
		}
		return f(ctx, w.World())
	})
}

// ticksPerByte sends TCP for a second. It counts the whole machine, because nftables also runs in the sender's process.
func ticksPerByte(ctx context.Context, w *netlab.World) (float64, error) {
	before, err := busyTicks()
	if err != nil {
		return 0, err
	}
	sent, err := w.Throughput(ctx, netlab.ThroughputOptions{From: "a", To: "b"})
	if err != nil {
		return 0, err
	}
	after, err := busyTicks()
	return float64(after-before) / float64(sent.Bytes), err
}

// busyTicks reads the first line of /proc/stat (proc_stat(5)).
func busyTicks() (int64, error) {
	stat, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, err
	}
	var user, nice, system, idle, ioWait, irq, softIRQ int64
	_, err = fmt.Sscanf(string(stat), "cpu %d %d %d %d %d %d %d", &user, &nice, &system, &idle, &ioWait, &irq, &softIRQ)
	return user + nice + system + irq + softIRQ, err
}
