package core_test

import (
	"context"
	"errors"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
	"github.com/planetmesh/planetmesh/planet"
)

// withWANEmulation has three sites; the last one allows nobody to impair it.
func withWANEmulation(t *testing.T, f func(*testing.T, *overlaytest.World, *core.TestBed)) {
	synctest.Test(t, func(t *testing.T) {
		w := overlaytest.NewWorld(t,
			overlaytest.WorldOptions{Gateways: 3, Carrier: overlaytest.WireGuard, Configure: func(g *overlaytest.Gateway, c *core.Config) {
				c.ImpairAllow = [][]string{nil, {"world"}, {"others"}}[g.Index]
			}})
		defer w.Close()
		w.StartAll()
		w.MustConverge(time.Minute)
		f(t, w, w.Gateway(0).Mesh().TestBed())
	})
}

func mustImpair(t *testing.T, emulation *core.TestBed, req core.ImpairRequest) []core.Impaired {
	t.Helper()
	synctest.Wait()
	got, err := emulation.Impair(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	return got
}

func TestGatewayIsImpairedOnlyByWhomItAllowsAndNotForEver(t *testing.T) {
	t.Parallel()
	withWANEmulation(t, func(t *testing.T, w *overlaytest.World, emulation *core.TestBed) {
		impaired := func(want ...int) {
			t.Helper()
			for i, g := range mustImpair(t, emulation, core.ImpairRequest{All: true}) {
				if len(g.Impairments) != want[i] || g.Error != "" {
					t.Fatalf("%+v, want %d impairments", g, want[i])
				}
			}
		}
		req := core.ImpairRequest{All: true, For: 5 * time.Second,
			Impairments: []core.Impairment{{To: core.Everywhere, Link: planet.Link{Delay: time.Millisecond}}}}
		if got := mustImpair(t, emulation, req); !strings.Contains(got[2].Error, "not allowed") {
			t.Errorf("got %+v", got)
		}
		impaired(1, 1, 0)
		mustImpair(t, w.Gateway(2).Mesh().TestBed(), core.ImpairRequest{Clear: true, Impairments: []core.Impairment{{From: "site0"}}})
		impaired(1, 1, 0)
		if n := w.Gateway(0).Mesh().Status().Counters["impair.refused"]; n != 1 {
			t.Errorf("%d refusals are counted", n)
		}
		if err := coreOf(w.Gateway(1)).Reconfigure(t.Context(), core.Settings{}, core.Tunnels{}); err != nil {
			t.Fatal(err)
		}
		impaired(1, 0, 0)
		time.Sleep(req.For) // virtual
		impaired(0, 0, 0)
		for _, bad := range []core.Impairment{
			{}, {To: "nowhere"}, {From: "nowhere", To: "site1"}, {From: "site1", To: "site1"}, {To: "10.0.0.1/8"}, {To: "10.0.0.0/8", Control: true},
			{To: "site1", Link: planet.Link{Loss: math.NaN()}},
		} {
			req.Impairments = append(req.Impairments[:1], bad)
			if _, err := emulation.Impair(t.Context(), req); !errors.Is(err, core.ErrImpairment) {
				t.Errorf("%+v: %v", bad, err)
			}
		}
		impaired(0, 0, 0)
	})
}

// A program without a TUN device: its connections are inside of its own process.
func TestConnectionsOfAnEmbedderAreImpaired(t *testing.T) {
	t.Parallel()
	withNetwork(t, func(t *testing.T, p *programs) {
		a := mustOpen(t, p.config(0, mustInit(t, "one", "10.1.0.0/16")))
		mustGreet(t, a)
		b := mustOpen(t, p.config(1, p.join(a, 1, "two", "10.2.0.0/16")))
		greet := func(patience time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			_, err := greeting(ctx, b, "one:80")
			return err
		}
		impair := func(req core.ImpairRequest) []core.ImpairmentStatus {
			got, err := b.TestBed().Impair(t.Context(), req)
			if err != nil || len(got) != 1 || got[0].Error != "" {
				t.Fatalf("%+v, %v", got, err)
			}
			return got[0].Impairments
		}
		set := func(l planet.Link) {
			impair(core.ImpairRequest{For: time.Hour, Impairments: []core.Impairment{{To: "one", Link: l}}})
		}
		if err := greet(time.Minute); err != nil {
			t.Fatal(err)
		}

		const delay = 100 * time.Millisecond
		set(planet.Link{Delay: delay})
		began := time.Now()
		if err := greet(time.Minute); err != nil || time.Since(began) < 2*delay {
			t.Errorf("greeted after %v, %v; want the delay for each of two steps of the handshake", time.Since(began), err)
		}
		set(planet.Link{Loss: 1})
		if err := greet(delay); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("while all is lost: %v", err)
		}
		if got := impair(core.ImpairRequest{}); len(got) != 1 || got[0].Lost == 0 {
			t.Errorf("no loss is counted: %+v", got)
		}
		impair(core.ImpairRequest{Clear: true})
		if err := greet(time.Minute); err != nil {
			t.Errorf("after the end: %v", err)
		}
	})
}

func TestProbesAreSparedUnlessAsked(t *testing.T) {
	t.Parallel()
	withWANEmulation(t, func(t *testing.T, w *overlaytest.World, emulation *core.TestBed) {
		const delay = 70 * time.Millisecond
		ids, _ := coreOf(w.Gateway(0)).Resolve("site1")
		for control, want := range map[bool]time.Duration{false: 0, true: delay} {
			mustImpair(t, emulation, core.ImpairRequest{For: time.Hour,
				Impairments: []core.Impairment{{To: "site1", Link: planet.Link{Delay: delay}, Control: control}}})
			if got, err := coreOf(w.Gateway(0)).Ping(t.Context(), ids[0]); err != nil || got.PathRTT != want {
				t.Errorf("control %v: %+v, %v", control, got, err)
			}
			p, err := planet.Record(t.Context(), emulation.Measure, planet.Recording{For: time.Second, Gap: 100 * time.Millisecond})
			if err != nil || p.Changes[0].Link != (planet.Link{Delay: delay / 2}) || p.Changes[1].Link != (planet.Link{}) {
				t.Errorf("control %v: recorded %+v, %v", control, p, err)
			}
		}
	})
}

func TestRecordingFindsWhatTheNetworkHides(t *testing.T) {
	t.Parallel()
	withWANEmulation(t, func(t *testing.T, w *overlaytest.World, emulation *core.TestBed) {
		pair, hidden := planet.Pair{From: "site1", To: "site2"}, planet.Link{Delay: 60 * time.Millisecond, Rate: 10_000_000, MTU: 1340}
		if err := w.SetDistances(planet.Table{pair: hidden, {From: pair.To, To: pair.From}: hidden}); err != nil {
			t.Fatal(err)
		}
		var absent []string
		p, err := planet.Record(t.Context(), emulation.Measure, planet.Recording{
			For: 20 * time.Second, Gap: time.Second, Bandwidth: true,
			Progress: func(_ time.Duration, gateways map[string]string, _ func() *planet.Planet) error {
				for name, why := range gateways {
					absent = append(absent, name+": "+why)
				}
				return nil
			},
		})
		if err != nil || len(absent) != 1 || !strings.HasPrefix(absent[0], `gw2: "bandwidth: not allowed`) {
			t.Fatalf("%v; absent: %v, want gw2, which fills no line for others", err, absent)
		}
		got := p.At(p.Duration)[pair]
		if (got.Delay-hidden.Delay).Abs() > time.Millisecond/2 || got.MTU != hidden.MTU || got.Loss != 0 || math.Abs(float64(got.Rate-hidden.Rate)) > 2e5 {
			t.Errorf("recorded:\n%s", p.Text())
		}
	})
}
