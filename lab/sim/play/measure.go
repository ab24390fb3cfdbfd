package play

import (
	"fmt"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/figures"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// ruler measures a case.
type ruler struct {
	t     testing.TB
	w     *overlaytest.World
	c     figures.Case
	setup figures.Setup
	f     figures.Figure

	garbage collector
}

// Measure measures a case of Planetmesh in a testing/synctest bubble. Where
// less than what comes before the event fails, it fails the test.
func Measure(t testing.TB, c figures.Case) figures.Figure {
	r := &ruler{t: t, c: c, setup: c.Setup(), f: c.Figure()}
	r.w = overlaytest.NewWorld(t, overlaytest.WorldOptions{
		Gateways: c.N, Seed: c.Seed,
		Network: overlaytest.Options{
			Link: overlaytest.Link{Delay: r.setup.Delay, Jitter: r.setup.Jitter, Loss: r.setup.Loss}, Seed: c.Seed,
		},
	})
	defer r.w.Close()
	switch c.Scenario {
	case figures.MassStart:
		r.until(r.startAll, r.w.Converged)
	case figures.Heal:
		r.ready()
		r.w.Partition(r.setup.Parts...)
		r.pass(r.setup.Lasts)
		r.f.Parts, r.f.Lasted = len(r.setup.Parts), r.setup.Lasts
		r.until(r.w.Heal, r.w.Converged)
	}
	return r.f
}

func (r *ruler) start(g *overlaytest.Gateway) {
	if err := g.Start(); err != nil {
		r.t.Fatal(err)
	}
}

func (r *ruler) startAll() { r.w.StartAll() }

// ready starts all gateways, waits for equal views and measures the
// traffic of a minute in which nothing happens.
func (r *ruler) ready() {
	for _, g := range r.w.Gateways() {
		r.start(g)
	}
	start := time.Now()
	for r.w.Converged() != nil {
		if time.Since(start) > figures.Limit {
			r.t.Fatalf("before the event: %v", r.w.Converged())
		}
		r.pass(figures.Step)
	}
	r.pass(figures.Settle)
	before := r.sent()
	r.pass(figures.IdleWindow)
	r.f.Idle = r.rate(before, r.c.N, figures.IdleWindow)
	if err := r.w.Converged(); err != nil {
		r.t.Fatalf("views differ though nothing happened: %v", err)
	}
}

func (r *ruler) sent() uint64 { return r.w.Network().Stats().Bytes }

func (r *ruler) rate(before uint64, n int, took time.Duration) float64 {
	return float64(r.sent()-before) / float64(n) / max(took, figures.Step).Seconds()
}

// pass lets virtual time pass with a small heap.
func (r *ruler) pass(d time.Duration) {
	for ; d > 0; d -= stride {
		time.Sleep(min(d, stride)) // virtual
		r.garbage.sometimes()
	}
}

// until measures the time from an event until done finds nothing.
func (r *ruler) until(event func(), done func() error) {
	before, start := r.sent(), time.Now()
	event()
	err := done()
	for ; err != nil && time.Since(start) < figures.Limit; err = done() {
		r.pass(figures.Step)
	}
	r.f.Took, r.f.Reached = time.Since(start), err == nil
	if err != nil {
		r.f.Took, r.f.Notes = figures.Limit, fmt.Sprint(err)
	}
	r.f.During = r.rate(before, len(r.w.Running()), r.f.Took)
}
