package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/meshlab"
)

// settle is after how long new paths are asked at their lasting pace, and have their spares.
const settle = 4 * time.Second

// failover lets each fault happen in many worlds.
func (b bench) failover(ctx context.Context) (string, error) {
	var text strings.Builder
	text.WriteString("| failure | trials | p50 | p99 | longest |\n|---|---:|---:|---:|---:|\n")
	for _, m := range meshlab.Faults() {
		if !strings.Contains(m.Name, *only) {
			continue
		}
		gaps := make([]time.Duration, *trials)
		// Saturated CPUs raise the RTTs, from which the gateways compute their timeouts.
		err := each(ctx, len(gaps), max(1, *beside/(gatewaysOf(m.Sites)-1)), func(ctx context.Context, i int) error {
			return b.world(ctx, m.Sites, func(ctx context.Context, w *meshlab.Internet) (err error) {
				if err := w.Connect(ctx); err != nil {
					return err
				}
				gaps[i], err = m.Measure(ctx, w, settle)
				fmt.Fprintf(b.out, "%s, %d of %d: %.2f s\n", m.Name, i+1, len(gaps), gaps[i].Seconds())
				if gaps[i] > m.Goal {
					fmt.Fprintln(b.out, w.Logs())
				}
				return err
			})
		})
		if err != nil {
			return text.String(), fmt.Errorf("%s: %w", m.Name, err)
		}
		p99 := seconds(gaps, 99)
		fmt.Fprintf(&text, "| %s | %d | %.2f s | %.2f s | %.2f s |\n", m.Name, len(gaps), seconds(gaps, 50), p99, seconds(gaps, 100))
	}
	return text.String(), nil
}

func gatewaysOf(sites []meshlab.Site) int {
	n := len(sites)
	for _, s := range sites {
		if s.Pair {
			n++
		}
	}
	return n
}
