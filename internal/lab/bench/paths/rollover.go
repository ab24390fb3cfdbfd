package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
)

const rolloverRounds = 5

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
