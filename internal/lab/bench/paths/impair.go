package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
	"github.com/planetmesh/planetmesh/planet"
)

// z99 is how many standard errors a confidence interval of 99 % has on each side.
const z99 = 2.576

// delayRounds is how often a delay is set and taken away.
const delayRounds = 31

// impairer makes the way from a to b as a link says; the zero Link ends that.
type impairer struct {
	name    string
	set     func(context.Context, *meshlab.Internet, planet.Link) error
	headers int // that its rate counts beside the hosts' packets
}

var (
	byMeshd = impairer{name: "meshd impair", set: func(ctx context.Context, w *meshlab.Internet, l planet.Link) error {
		args := []string{"impair", "clear"}
		if name, value, ok := strings.Cut(l.String(), " "); ok {
			args = []string{"impair", "set", "--to", "b", "--" + name, value}
		}
		_, err := w.Meshd(ctx, "gw-a", args...)
		return err
	}}
	byNetlab = impairer{name: "netlab", headers: 14 + 28 + 32, set: func(_ context.Context, w *meshlab.Internet, l planet.Link) error {
		if l == (planet.Link{}) {
			return w.SetDistances(nil)
		}
		return w.SetDistances(planet.Table{{From: "a", To: "b"}: l})
	}}
	byNetem = impairer{name: "tc netem", set: func(ctx context.Context, w *meshlab.Internet, l planet.Link) error {
		args := "qdisc add dev pm0 root netem " + l.String()
		if l == (planet.Link{}) {
			args = "qdisc del dev pm0 root"
		}
		_, err := w.First().Run(ctx, "tc", strings.Fields(args)...)
		return err
	}}
)

func (b bench) impair(ctx context.Context) (string, error) {
	return b.truth(ctx, 50_000_000, byMeshd, byNetlab)
}

// netem is for an emulated processor, which moves little.
func (b bench) netem(ctx context.Context) (string, error) {
	return b.truth(ctx, 1_000_000, byMeshd, byNetem)
}

// truth compares what was asked for with what datagrams meet.
func (b bench) truth(ctx context.Context, rate int64, impairers ...impairer) (string, error) {
	var text strings.Builder
	fmt.Fprintf(&text, "| by | base latency | delay 50ms: median error (quartiles) | loss 5%%: lost (99 %% interval) | %v: off by |\n|---|---:|---:|---:|---:|\n", planet.Link{Rate: rate})
	_, err := meshlab.Visit(ctx, b.meshd, meshlab.ImpairableSites([]string{"a", "b"}), func(w *meshlab.Internet) error {
		for _, by := range impairers {
			row, err := by.row(ctx, w, rate)
			if err != nil {
				return err
			}
			text.WriteString(row)
		}
		return nil
	})
	return text.String(), err
}

func (by impairer) row(ctx context.Context, w *meshlab.Internet, rate int64) (_ string, failed error) {
	const delay, loss, size = 50 * time.Millisecond, 0.05, 1200
	send := func(l planet.Link, count int, gap time.Duration) []netlab.Arrival {
		if l != (planet.Link{}) {
			failed = errors.Join(failed, by.set(ctx, w, l))
			defer func() { failed = errors.Join(failed, by.set(ctx, w, planet.Link{})) }()
		}
		arrivals, err := w.World().Send(ctx, netlab.Flow{From: "a", To: "b", Count: count, Size: size, Gap: gap, Linger: 300 * time.Millisecond})
		if failed = errors.Join(failed, err); len(arrivals) < 2 {
			failed = errors.Join(failed, fmt.Errorf("%s, %v: nothing arrives", by.name, l))
		}
		return arrivals
	}
	var plain, above []time.Duration // of each round: the speed of a shared machine drifts by more than is measured
	for i := range delayRounds {
		plain = append(plain, median(send(planet.Link{}, 25, 20*time.Millisecond)))
		above = append(above, median(send(planet.Link{Delay: delay}, 25, 20*time.Millisecond))-plain[i]-delay)
	}
	airtime := time.Duration(size * 8 * int64(time.Second) / rate)
	count := max(2000, int(5*time.Second/airtime))
	lost := 1 - float64(len(send(planet.Link{Loss: loss}, count, airtime)))/float64(count)
	full := send(planet.Link{Rate: rate}, int(6*time.Second/airtime), airtime*4/5)
	if failed != nil {
		return "", failed
	}
	carried := float64((len(full)-1)*(size+by.headers)*8) / (full[len(full)-1].At - full[0].At).Seconds()
	interval := z99 * math.Sqrt(loss*(1-loss)/float64(count))
	at := func(d []time.Duration, percent int) float64 { return ms(generated.Percentile(d, percent)) }
	return fmt.Sprintf("| %s | %.2f ms | %.3f ms (%.2f to %.2f) | %.2f %% (%.2f to %.2f) | %+.2f %% |\n",
		by.name, at(plain, 50), at(above, 50), at(above, 25), at(above, 75),
		100*lost, 100*(loss-interval), 100*(loss+interval), 100*(carried/float64(rate)-1)), nil
}

func ms(d time.Duration) float64 { return float64(d) / 1e6 }

func median(arrivals []netlab.Arrival) time.Duration {
	var took []time.Duration
	for _, a := range arrivals {
		took = append(took, a.Took)
	}
	return generated.Percentile(took, 50)
}
