//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// load is an upload of four TCP streams, with pings beside it.
type load struct {
	warmUp   time.Duration   // without pings
	parts    []time.Duration // that follow it, and are measured one by one
	interval time.Duration   // of the pings; 0: none
	between  func() error    // is called between two parts; may be nil
}

// part is what was measured in a part of a load.
type part struct {
	bytes    int64
	duration time.Duration
	rtts     []time.Duration // of the pings sent in it
}

// mbps is the goodput in Mbit/s.
func (p part) mbps() float64 { return float64(p.bytes) * 8 / 1e6 / p.duration.Seconds() }

func (p part) plus(q part) part {
	return part{p.bytes + q.bytes, p.duration + q.duration, slices.Concat(p.rtts, q.rtts)}
}

// load runs one, and returns the warm-up and the parts. Its time begins with the first byte received.
func (b bed) load(ctx context.Context, l load) ([]part, error) {
	var (
		received atomic.Int64
		echoes   []echo
		parts    []part
		ends     []time.Time
		measured time.Duration
	)
	for _, d := range l.parts {
		measured += d
	}
	g, ctx := errgroup.WithContext(ctx)
	upload, stop := context.WithCancel(ctx)
	defer stop()
	g.Go(func() error {
		_, err := b.world.Throughput(upload, netlab.ThroughputOptions{
			From: near, To: far, Streams: 4, Duration: l.warmUp + measured + upTimeout, Received: &received,
		})
		if upload.Err() != nil {
			return nil
		}
		return errors.Join(errors.New("the upload ended early"), err)
	})
	g.Go(func() error {
		defer stop()
		for received.Load() == 0 {
			if err := sleep.For(ctx, time.Millisecond); err != nil {
				return err
			}
		}
		began, before := time.Now(), int64(0)
		for i, d := range append([]time.Duration{l.warmUp}, l.parts...) {
			if i == 1 && l.interval > 0 {
				g.Go(func() (err error) {
					echoes, err = b.ping(ctx, int(measured/l.interval), l.interval)
					return err
				})
			} else if i > 1 && l.between != nil {
				if err := l.between(); err != nil {
					return err
				}
			}
			if err := sleep.For(ctx, time.Until(began.Add(d))); err != nil {
				return err
			}
			now, bytes := time.Now(), received.Load()
			parts, ends = append(parts, part{bytes: bytes - before, duration: now.Sub(began)}), append(ends, now)
			began, before = now, bytes
		}
		return nil
	})
	if err := errors.Join(g.Wait(), b.unfragmented()); err != nil {
		return nil, fmt.Errorf("%w%s", err, b.logs())
	}
	for _, e := range echoes {
		if i := slices.IndexFunc(ends, e.sent.Before); i >= 0 {
			parts[i].rtts = append(parts[i].rtts, e.rtt)
		}
	}
	return parts, nil
}

// beds are worlds that exist at the same time, in the order of their variants.
type beds []bed

// connectAll gives each variant its own world with such a line. The caller closes them, also after an error.
func connectAll(ctx context.Context, o options, names []string, l line, p programs) (beds, error) {
	all := make(beds, len(names))
	return all, forEach(names, func(i int) (err error) {
		all[i], err = o.variant(names[i]).connect(ctx, l, p)
		return err
	})
}

func (all beds) close() (err error) {
	for _, b := range all {
		err = errors.Join(err, b.close())
	}
	return err
}

// forEach calls f for all variants at once.
func forEach(names []string, f func(i int) error) error {
	var g errgroup.Group
	for i, name := range names {
		g.Go(func() error {
			if err := f(i); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			return nil
		})
	}
	return g.Wait()
}
