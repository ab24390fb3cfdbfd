package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
)

const relayRounds = 5

// relay compares TCP through a relay with TCP to it and from it at the same time, in turns.
func (b bench) relay(ctx context.Context) (string, error) {
	sites := []meshlab.Site{{Name: "relay"}, {Name: "a", NATs: meshlab.Symmetric}, {Name: "b", NATs: meshlab.Symmetric}}
	var text, goals strings.Builder
	text.WriteString("| links | slower leg, Mbit/s | relayed, Mbit/s | ratio (smallest to largest) |\n|---|---:|---:|---:|\n")
	for _, l := range []struct {
		name string
		netlab.Link
	}{{"100 Mbit/s", netlab.Link{Rate: 100e6}}, {"CPU-bound", netlab.Link{}}} {
		var legs, relayed, ratios []float64
		err := b.world(ctx, sites, l.Link, func(ctx context.Context, w *meshlab.Internet) error {
			if err := w.Connect(ctx); err != nil {
				return err
			}
			for range relayRounds {
				leg, err := slowest(ctx, w.World(), "a", "relay", "b")
				if err != nil {
					return err
				}
				through, err := slowest(ctx, w.World(), "a", "b")
				if err != nil {
					return err
				}
				legs, relayed, ratios = append(legs, leg), append(relayed, through), append(ratios, through/leg)
			}
			_, err := w.Relay(ctx, "a", "b")
			return err
		})
		if err != nil {
			return text.String(), err
		}
		ratio := generated.Median(ratios)
		fmt.Fprintf(&text, "| %s | %.0f | %.0f | %.2f (%.2f to %.2f) |\n",
			l.name, generated.Median(legs), generated.Median(relayed), ratio, slices.Min(ratios), slices.Max(ratios))
		goals.WriteString(goal(ratio >= 0.8, "%s, a ratio of 0.8", l.name))
	}
	return text.String() + goals.String(), nil
}

// slowest sends from each host to the next at once, and returns the least that arrived, in Mbit/s.
func slowest(ctx context.Context, w *netlab.World, hosts ...string) (float64, error) {
	var g errgroup.Group
	rates := make([]float64, len(hosts)-1)
	for i := range rates {
		g.Go(func() error {
			t, err := w.Throughput(ctx, netlab.ThroughputOptions{From: hosts[i], To: hosts[i+1], Duration: 3 * time.Second})
			rates[i] = t.BitsPerSecond() / 1e6
			return err
		})
	}
	err := g.Wait()
	return slices.Min(rates), err
}
