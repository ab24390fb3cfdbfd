package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/lab/sim/history"
)

// simulateRecovery plays the histories of all seeds, and returns how many broke the promise of recovery.
func simulateRecovery(ctx context.Context, o options, out io.Writer) (broken int, err error) {
	dir, err := os.MkdirTemp("", "sim")
	if err != nil {
		return 0, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	b, err := newBench(ctx, dir, out)
	if err != nil {
		return 0, err
	}
	b.log = o.log
	first := cmp.Or(o.seed, 1+rand.Uint64N(1_000_000_000))
	fmt.Fprintf(out, "recovery: %d seeds from SEED=%d on, %d at a time\n", o.seeds, first, o.jobs)
	results := make([]history.Result, o.seeds)
	var printing sync.Mutex
	var g errgroup.Group
	g.SetLimit(o.jobs)
	for i := range results {
		g.Go(func() error {
			h := history.Simulated(first + uint64(i))
			results[i] = b.playHistory(ctx, h)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			text := b.describe(ctx, h, results[i], o)
			printing.Lock()
			defer printing.Unlock()
			fmt.Fprint(out, text)
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return 0, err
	}
	return summariseRecovery(results, out), nil
}

// playHistory plays a history in a process of its own. A panic or a deadlock counts as a failure to reconnect.
func (b *bench) playHistory(ctx context.Context, h history.History) (result history.Result) {
	if said, err := process(ctx, b, "TestRecovery", h, &result); err != nil {
		result.Late = []string{fmt.Sprintf("the run ended early: %v: %s", err, firstLines(said, 12))}
	}
	return result
}

func findings(r history.Result) []string { return slices.Concat(r.Late, r.FalseUp, r.WrongHealth) }

// describe returns what is printed about one history. It shrinks a history that broke the promise.
func (b *bench) describe(ctx context.Context, h history.History, r history.Result, o options) string {
	switch {
	case len(findings(r)) > 0:
		ctx, cancel := context.WithTimeout(ctx, o.shrink)
		defer cancel()
		h, r = b.shrinkHistory(ctx, h, r)
		text := h.String() + "=> " + strings.Join(findings(r), "\n=> ")
		return fmt.Sprintf("seed %d: BROKEN\n    %s\n", h.Seed, strings.ReplaceAll(text, "\n", "\n    "))
	case o.verbose:
		return fmt.Sprintf("seed %d: %d sites, %d s of faults, reconnected after %v\n",
			h.Seed, len(h.Sites), h.End(), max(r.Slowest, r.SlowestLonger))
	}
	return ""
}

// shrinkHistory drops faults for as long as the history breaks the promise, or until ctx ends.
func (b *bench) shrinkHistory(ctx context.Context, h history.History, r history.Result) (history.History, history.Result) {
	for _, smaller := range h.Smaller() {
		if again := b.playHistory(ctx, smaller); ctx.Err() == nil && len(findings(again)) > 0 {
			return b.shrinkHistory(ctx, smaller, again)
		}
	}
	return h, r
}

// summariseRecovery prints the last lines, and returns how many histories broke the promise.
func summariseRecovery(results []history.Result, out io.Writer) (broken int) {
	var slowest, slowestLonger time.Duration
	var reconnected, falseUp int
	for _, r := range results {
		slowest = max(slowest, r.Slowest)
		slowestLonger = max(slowestLonger, r.SlowestLonger)
		falseUp += len(r.FalseUp)
		if len(r.Late) == 0 {
			reconnected++
		}
		if len(findings(r)) > 0 {
			broken++
		}
	}
	fmt.Fprintf(out, "with a metered uplink or after an outage of over an hour: slowest %.0f s of %.0f s\n",
		slowestLonger.Seconds(), history.LongerBound.Seconds())
	fmt.Fprintf(out, "recovery: histories %d, reconnected %d, slowest %.0f s, false up %d\n",
		len(results), reconnected, slowest.Seconds(), falseUp)
	return broken
}
