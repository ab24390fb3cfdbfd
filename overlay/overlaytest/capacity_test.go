package overlaytest

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// alarms counts the reports that a peer is down. No gateway of these tests ever stops.
func alarms(t *testing.T, w *World) *atomic.Int64 {
	count := new(atomic.Int64)
	for _, g := range w.Gateways() {
		events := g.mesh.Watch(t.Context())
		go func() { // ends with the mesh
			for e := range events {
				if e.Kind == core.EventPeerDown {
					count.Add(1)
				}
			}
		}()
	}
	return count
}

// carryAll sends a packet for each ordered pair once a second, until one has arrived. It returns how long that took.
func carryAll(t *testing.T, w *World, number uint16, limit time.Duration) time.Duration {
	t.Helper()
	for began := time.Now(); ; time.Sleep(time.Second) { // virtual
		left := 0
		for i := range w.Gateways() {
			for j := range w.Gateways() {
				if i != j && w.Received(i, j) < number {
					left++
					w.Send(i, j, number)
				}
			}
		}
		if left == 0 {
			return time.Since(began)
		}
		if time.Since(began) > limit {
			t.Fatalf("%d pairs have passed no packet after %v", left, limit)
		}
	}
}

func hasWarning(g *Gateway, text string) bool {
	return slices.ContainsFunc(g.mesh.Status().Warnings, func(s string) bool { return strings.Contains(s, text) })
}

// drawCapacity returns a narrow uplink, a slow CPU, both or neither.
func drawCapacity(r *rand.Rand) (c Capacity) {
	if r.IntN(4) == 0 {
		c.Rate = (256 + r.IntN(256)) * 1000 / 8
		c.Buffer = time.Duration(200+r.IntN(2800)) * time.Millisecond
	}
	if r.IntN(2) == 0 {
		c.CPU = 0.02 + 0.02*r.Float64()
	}
	return c
}

func TestMeshOfSlowAndNarrowSitesConverges(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for seed := range uint64(3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := NewWorld(t, WorldOptions{Gateways: 20, Carrier: WireGuard, Quiet: true, Network: wide, Seed: seed})
				defer w.Close()
				random := rand.New(rand.NewPCG(seed, 0)) // repeatable on purpose
				limited := w.Gateways()[1:]              // All gateways join through gateway 0.
				for _, g := range limited {
					g.Host().SetCapacity(drawCapacity(random))
				}
				w.StartAll()
				falseAlarms := alarms(t, w)
				t.Logf("all pairs have passed a packet after %v", carryAll(t, w, 1, 30*time.Second))
				w.MustConverge(30 * time.Second)

				// The pairs with traffic negotiate their preshared keys all at once, which may fill the queues for seconds.
				// Then the control traffic must fit each site, although every pair is in use.
				const negotiating, rounds = 25, 35
				for round := range uint16(negotiating) {
					carryAll(t, w, 2+round, 10*time.Second)
				}
				var longest time.Duration
				for round := uint16(negotiating); round < rounds; round++ {
					carryAll(t, w, 2+round, time.Second)
					for _, g := range limited {
						longest = max(longest, g.Host().Backlog())
					}
				}
				if longest > time.Second {
					t.Errorf("a datagram waits for up to %v", longest)
				}
				if n := falseAlarms.Load(); n > 0 {
					t.Errorf("%d false alarms", n)
				}
				t.Logf("the gateways have sent %d kB, and the longest queue was %v", w.Network().Stats().Bytes/1000, longest)
			})
		})
	}
}

// fillUplink lets the queue at a site's uplink grow to 3 s within ten seconds, and returns after d.
func fillUplink(w *World, site int, d time.Duration) {
	for step := range d / time.Second {
		for other := range w.Gateways() {
			w.SetLink(site, other, Link{Delay: wide.Delay + min(step*300*time.Millisecond, 3*time.Second)})
		}
		time.Sleep(time.Second) // virtual
	}
}

// The hosts of a site fill its uplink with other traffic, so that every reply takes seconds.
func TestGatewayBehindAFullUplinkProbesNoMoreAndSaysWhy(t *testing.T) {
	testwait.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const site, window = 1, 30 * time.Second
		w := NewWorld(t, WorldOptions{Gateways: 8, Carrier: Model, Network: wide})
		defer w.Close()
		w.StartAll()
		w.MustConverge(time.Minute)
		time.Sleep(time.Minute) // virtual
		g := w.Gateway(site)
		sent := func(during func()) (probes, streams uint64) {
			before := g.mesh.Status().Counters
			during()
			after := g.mesh.Status().Counters
			return after["link.probes_sent"] - before["link.probes_sent"], after["link.stream_sent"] - before["link.stream_sent"]
		}
		calm, _ := sent(func() { time.Sleep(window) }) // virtual
		falseAlarms := alarms(t, w)
		busy, _ := sent(func() { fillUplink(w, site, window) })
		if busy > calm*3/2 {
			t.Errorf("the gateway has sent %d probes behind the queue, and %d before", busy, calm)
		}
		// The queue stays. Connections find their RTT, and it does not become the base delay of the paths.
		time.Sleep(2 * window) // virtual

		// A connection that retransmits for ever sends ten packets a second and more.
		const windows, streamRate = 4, 3
		probes, streams := sent(func() { time.Sleep(windows * window) }) // virtual
		if probes > windows*calm || streams > uint64(streamRate*windows*window/time.Second) {
			t.Errorf("in %v behind the queue, the gateway has sent %d probes and %d packets of QUIC", windows*window, probes, streams)
		}
		mustSetPolicy(t, w, 1, window)
		for _, f := range g.mesh.Diagnose(t.Context()).Findings {
			if f.Check == check.PeerDown {
				t.Errorf("the diagnosis blames the peers: %+v", f)
			}
		}
		if n := falseAlarms.Load(); n > 0 {
			t.Errorf("%d false alarms", n)
		}
		for _, other := range w.Gateways() {
			if got := hasWarning(other, "overloaded"); got != (other == g) {
				t.Errorf("%s warns of an overload: %v", other.Name, got)
			}
			w.ResetLink(site, other.Index)
		}
		time.Sleep(window) // virtual
		if hasWarning(g, "overloaded") {
			t.Error("the warning stays")
		}
	})
}

// behindFullUplink runs f in a mesh in which the uplink of one gateway has been full for two minutes.
func behindFullUplink(t *testing.T, gateways int, f func(t *testing.T, w *World, slow *Gateway)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		const site = 1
		w := NewWorld(t, WorldOptions{Gateways: gateways, Carrier: Model, Network: wide})
		defer w.Close()
		w.StartAll()
		w.MustConverge(time.Minute)
		fillUplink(w, site, 2*time.Minute)
		f(t, w, w.Gateway(site))
	})
}

func TestFullUplinkCausesAWarningInASmallMesh(t *testing.T) {
	t.Parallel()
	for _, gateways := range []int{2, 3, 4} {
		behindFullUplink(t, gateways, func(t *testing.T, w *World, slow *Gateway) {
			for second := range 60 {
				for _, g := range w.Gateways() {
					// Two gateways cannot tell at which end the queue is.
					if got, want := hasWarning(g, "overloaded"), g == slow || gateways == 2; got != want {
						t.Fatalf("%s of %d warns of an overload after %d s: %v", g.Name, gateways, second, got)
					}
				}
				time.Sleep(time.Second) // virtual
			}
		})
	}
}

func TestGatewayBehindAFullUplinkRenewsItsCertificate(t *testing.T) {
	t.Parallel()
	behindFullUplink(t, 4, func(t *testing.T, w *World, slow *Gateway) {
		end := slow.mesh.Status().Self.NotAfter
		for _, g := range w.Gateways() {
			g.SetClock(time.Until(end) * 9 / 10)
		}
		testwait.Within(t, 5*time.Minute, "the renewal", func() bool { return slow.mesh.Status().Self.NotAfter.After(end) })
	})
}

func TestSlowFetchOfTheACLDoesNotDelayTheDenial(t *testing.T) {
	t.Parallel()
	behindFullUplink(t, 4, func(t *testing.T, w *World, slow *Gateway) {
		mustSetPolicy(t, w, 1, time.Minute)
		for other := range w.Gateways() {
			w.SetLink(slow.Index, other, Link{Delay: 15 * time.Second})
		}
		if err := w.Gateway(0).mesh.Trust().SetPolicy("deny from any to any tcp 2\n"); err != nil {
			t.Fatal(err)
		}
		testwait.Within(t, 12*time.Second, "the denial", func() bool { return hasWarning(slow, "are denied") })
		for other := range w.Gateways() {
			w.ResetLink(slow.Index, other)
		}
		time.Sleep(time.Minute) // virtual
		if hasWarning(slow, "are denied") {
			t.Error("the denial outlasts the queue")
		}
	})
}

func TestCapacityDelaysAndDropsDatagrams(t *testing.T) {
	const datagrams, size = 20, 1000 - underlayHeaders
	narrow := Capacity{Rate: 10_000, Buffer: 950 * time.Millisecond}
	for name, c := range map[string]struct {
		sender, receiver Capacity
		arrive           int
		last             time.Duration
	}{
		"no limit":        {arrive: datagrams},
		"narrow sender":   {sender: narrow, arrive: 10, last: time.Second},
		"narrow receiver": {receiver: narrow, arrive: 10, last: time.Second},
		"slow sender":     {sender: Capacity{CPU: 0.5}, arrive: datagrams, last: datagrams * 80 * time.Microsecond},
		"slow receiver":   {receiver: Capacity{CPU: 0.5}, arrive: datagrams, last: datagrams * 80 * time.Microsecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := NewNetwork(Options{})
				a, b := n.Host(Underlay(0)), n.Host(Underlay(1))
				a.SetCapacity(c.sender)
				b.SetCapacity(c.receiver)
				from, _ := a.ListenPacket(t.Context(), 0) // port zero never fails
				to, _ := b.ListenPacket(t.Context(), 0)
				began := time.Now()
				for range datagrams {
					if _, err := from.WriteTo(make([]byte, size), to.LocalAddr()); err != nil {
						t.Fatal(err)
					}
				}
				_ = to.SetReadDeadline(began.Add(time.Minute)) // never fails
				arrived, last := 0, time.Duration(0)
				for _, _, err := to.ReadFrom(nil); err == nil; _, _, err = to.ReadFrom(nil) {
					arrived++
					last = time.Since(began)
				}
				if arrived != c.arrive || last != c.last {
					t.Errorf("%d datagrams arrive within %v, want %d within %v", arrived, last, c.arrive, c.last)
				}
			})
		})
	}
}
