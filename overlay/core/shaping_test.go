package core_test

import (
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// flood sends 3 Mbit/s from b to a, and a ping of another flow every 50 ms. It returns the median one-way delay of
// the pings and the Mbit/s that arrived, both after the first five seconds.
func (p *programs) flood(d time.Duration) (delay time.Duration, mbit float64) {
	l, err := p.a.ListenPacket("udp", ":0")
	if err != nil {
		p.t.Fatal(err)
	}
	dial := func() net.Conn {
		c, err := p.b.DialContext(p.t.Context(), "udp", l.LocalAddr().String())
		if err != nil {
			p.t.Fatal(err)
		}
		p.t.Cleanup(func() { _ = c.Close() })
		return c
	}
	// Of three flows of pings, at most one shares its queue with the flood, but for a chance of 3 in a million.
	bulk, pings, end := dial(), []net.Conn{dial(), dial(), dial()}, time.Now().Add(d)
	measured := d - 5*time.Second
	var delays []time.Duration
	done := make(chan struct{})
	go func() {
		defer close(done)
		b := make([]byte, 2000)
		for n, _, err := l.ReadFrom(b); err == nil; n, _, err = l.ReadFrom(b) {
			var sent time.Time
			switch {
			case time.Until(end) > measured:
			case sent.UnmarshalBinary(b[:n]) == nil:
				delays = append(delays, time.Since(sent))
			default:
				mbit += float64(n) * 8e-6 / measured.Seconds()
			}
		}
	}()
	for i := 0; time.Now().Before(end); i++ {
		if now, _ := time.Now().MarshalBinary(); i%15 == 0 {
			_, _ = pings[i/15%len(pings)].Write(now)
		}
		// With fixed intervals, a full tail-drop buffer can drop every ping.
		const interval = 3226 * time.Microsecond
		wait := rand.N(interval)
		time.Sleep(wait)
		_, _ = bulk.Write(make([]byte, 1250))
		time.Sleep(interval - wait)
	}
	_ = l.Close()
	<-done
	if slices.Sort(delays); len(delays) == 0 {
		p.t.Fatal("no ping arrived")
	}
	return delays[len(delays)/2], mbit
}

func TestShapingEndsBufferbloat(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withPrograms(t, nil, nil, func(t *testing.T, p *programs) {
		p.network.SetLink(underlay(1), underlay(0), overlaytest.Link{Delay: 10 * time.Millisecond, Rate: 2e6 / 8})
		warned := func() bool {
			return slices.ContainsFunc(p.b.Status().Warnings, func(w string) bool { return strings.HasPrefix(w, "bufferbloat: ") })
		}
		// The full buffer drops most probes too, and the warning needs eight of them.
		if delay, _ := p.flood(20 * time.Second); delay < 150*time.Millisecond || !warned() {
			t.Fatalf("without shaping: delay %v, warnings %q; want bufferbloat and its warning", delay, p.b.Status().Warnings)
		}
		for _, shaping := range []core.Shaping{{Auto: true}, {Upload: 1_900_000}} {
			if err := setShaping(t, p.b, shaping); err != nil {
				t.Fatal(err)
			}
			// The automatic rate rises and falls in cycles of about four seconds: measure over several.
			if delay, mbit := p.flood(17 * time.Second); delay > 35*time.Millisecond || mbit < 1.6 || warned() {
				t.Errorf("%v: delay %v at %.2f Mbit/s, warnings %q", shaping, delay, mbit, p.b.Status().Warnings)
			}
			s := p.b.Status()
			all, peer := s.Self.Queue, s.Peers[0].Queue
			if s.Self.Shaping != shaping.String() || all.Rate != shaping.Upload || (peer.Rate > 0) != shaping.Auto || peer.Bottleneck != shaping.Auto ||
				all.Delay == 0 || all.Drops == 0 || peer.Drops != all.Drops || s.Counters["queue.codel"] == 0 {
				t.Errorf("%v: status has shaping %q, queues %+v and %+v", shaping, s.Self.Shaping, all, peer)
			}
		}
		if err := setShaping(t, p.b, core.Shaping{Upload: 1}); err == nil || p.b.Status().Self.Shaping != "1.9mbit" {
			t.Errorf("a rate that is too low: error %v, shaping %q", err, p.b.Status().Self.Shaping)
		}
	})
}

func TestAutoLeavesALineWithVaryingDelayAlone(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withPrograms(t, nil, nil, func(t *testing.T, p *programs) {
		if err := setShaping(t, p.b, core.Shaping{Auto: true}); err != nil {
			t.Fatal(err)
		}
		const duration, step = 15 * time.Second, 2 * time.Millisecond
		var line sync.WaitGroup
		line.Go(func() { // five times a second the delay moves to another value, slowly enough to reorder nothing
			random, extra, goal := rand.New(rand.NewPCG(1, 2)), time.Duration(0), time.Duration(0)
			for i := range duration / step {
				if i%100 == 0 {
					goal = time.Duration(random.Int64N(int64(30 * time.Millisecond)))
				}
				extra += min(max(goal-extra, -step/2), step/2)
				p.network.SetLink(underlay(1), underlay(0), overlaytest.Link{Delay: 20*time.Millisecond + extra, Rate: 100e6 / 8})
				time.Sleep(step)
			}
		})
		if _, mbit := p.flood(duration); mbit < 0.9*3.1 {
			t.Errorf("%.2f of 3.1 Mbit/s arrive; queue %+v", mbit, p.b.Status().Peers[0].Queue)
		}
		line.Wait()
	})
}

func TestShapingIsRefusedWhereItWouldHaveNoEffect(t *testing.T) {
	auto := core.Shaping{Auto: true}
	for _, cfg := range []core.Config{{Device: core.DeviceNone}, {Datapath: core.DatapathWireGuardGo}} {
		cfg.Store, cfg.LocalAddrs = mustInit(t, "one"), loopback
		if m := mustOpen(t, cfg); !errors.Is(setShaping(t, m, auto), core.ErrUnsupported) || m.Status().Self.Queue != nil {
			t.Errorf("device %q, data path %q: shaping is accepted, or the status has a queue", cfg.Device, cfg.Datapath)
		}
	}
	for _, cfg := range []core.Config{
		{Device: core.DeviceTUN, Datapath: core.DatapathKernel, Shaping: auto},
		{Shaping: core.Shaping{Auto: true, Upload: 1e6}}, {Shaping: core.Shaping{Upload: -1}},
		{Shaping: core.Shaping{Upload: 2e6, Minimum: 1e6}}, {Shaping: core.Shaping{Auto: true, Minimum: 1}},
	} {
		if cfg.Store = new(core.MemStore); cfg.Validate() == nil {
			t.Errorf("%+v is valid with data path %q", cfg.Shaping, cfg.Datapath)
		}
	}
}
