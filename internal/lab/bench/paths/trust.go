package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
)

const rolloverRounds, policyRounds = 5, 9

// rollover replaces all keys of five gateways under a copy.
func (b bench) rollover(ctx context.Context) (string, error) {
	var gaps []time.Duration
	for range rolloverRounds {
		sites := []meshlab.Site{{Name: "first"}, {Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "d"}}
		err := b.world(ctx, sites, line, func(ctx context.Context, w *meshlab.Internet) error {
			if err := w.Connect(ctx); err != nil {
				return err
			}
			gap, err := w.RollOver(ctx, "a", "b")
			gaps = append(gaps, gap.Round(10*time.Millisecond))
			return err
		})
		if err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("While all keys of five gateways, %v apart, are rotated, a TCP transfer stalls for at most %.2f to %.2f s (%d meshes).\n%s",
		4*line.Delay, slices.Min(gaps).Seconds(), slices.Max(gaps).Seconds(), len(gaps), goal(slices.Max(gaps) <= time.Second, "a gap of 1 s at most")), nil
}

// policy compares TCP without a policy and with a long one, in turns.
func (b bench) policy(ctx context.Context) (string, error) {
	var ratios []float64
	err := b.world(ctx, []meshlab.Site{{Name: "a"}, {Name: "b"}}, netlab.Link{}, func(ctx context.Context, w *meshlab.Internet) error {
		err := w.Connect(ctx)
		for round := 0; err == nil && round < policyRounds; round++ {
			var rates [2]float64
			for turn := 0; err == nil && turn < 2; turn++ {
				with := (round + turn) % 2
				if err = w.SetACL(ctx, "b", meshlab.UnmatchedRules(999*with), 4711); err == nil {
					rates[with], err = slowest(ctx, w.World(), "a", "b")
				}
			}
			ratios = append(ratios, rates[1]/rates[0])
		}
		return err
	})
	if err != nil {
		return "", err
	}
	ratio := generated.Median(ratios)
	return fmt.Sprintf("With 1,000 rules at both gateways TCP has %.3f of its throughput without a policy (median of %d rounds, %.2f to %.2f).\n%s",
		ratio, len(ratios), slices.Min(ratios), slices.Max(ratios), goal(ratio >= 0.95, "a ratio of 0.95")), nil
}
