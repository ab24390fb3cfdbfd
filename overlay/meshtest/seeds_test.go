package meshtest

import (
	"context"
	"flag"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/planet"
)

var repeatedSeeds = flag.Int("seeds", 3, "how many seeds TestSeedRepeatsLossAndFaultsTogether runs twice")

func star(link planet.Link) *planet.Planet {
	return &planet.Planet{
		Sites:   []planet.Site{{Name: "a"}, {Name: "b"}, {Name: "c"}},
		Changes: []planet.Change{{Pair: planet.Pair{From: "a", To: "b"}, Link: link}, {Pair: planet.Pair{From: "a", To: "c"}, Link: link}},
	}
}

// trace returns when the datagrams of two senders arrive, and then the RTTs of a TCP connection.
func trace(t *testing.T, link planet.Link, seed uint64) (events []string) {
	RunWith(t, Options{Planet: star(link), Seed: seed}, func(t *testing.T, p *Planet) {
		in := must(p.Gateway("a").ListenPacket("udp", ":9"))
		var flows sync.WaitGroup
		for _, site := range []string{"b", "c"} {
			out := must(p.Gateway(site).DialContext(t.Context(), "udp", "a:9"))
			flows.Go(func() {
				for i := range 200 {
					must(fmt.Fprint(out, site, i))
					time.Sleep(100 * time.Millisecond)
				}
			})
		}
		flows.Go(func() {
			_ = in.SetReadDeadline(time.Now().Add(25 * time.Second))
			b := make([]byte, 16)
			for n, _, err := in.ReadFrom(b); err == nil; n, _, err = in.ReadFrom(b) {
				events = append(events, fmt.Sprintf("%s %s", time.Now().Format(time.StampNano), b[:n]))
			}
		})
		time.Sleep(5050 * time.Millisecond)
		p.Partition([]string{"b"})
		time.Sleep(6 * time.Second)
		p.Heal()
		flows.Wait()
		serveEcho(p.Gateway("a"))
		c := must(p.Gateway("b").DialContext(t.Context(), "tcp", "a:7"))
		for range 30 {
			events = append(events, must(roundTrip(c)).String())
			time.Sleep(time.Second)
		}
	})
	return events
}

func TestSeedRepeatsLossJitterAndOrder(t *testing.T) {
	testwait.Slow(t)
	for _, jitter := range []time.Duration{0, 5 * time.Millisecond} {
		link := planet.Link{Delay: 20 * time.Millisecond, Jitter: jitter, Loss: 0.1}
		first := trace(t, link, 1)
		if arrived := len(first) - 30; arrived < 280 || arrived > 330 {
			t.Errorf("%d of the 340 datagrams outside the partition arrived, want nine in ten", arrived)
		}
		if diff := cmp.Diff(first, trace(t, link, 1)); diff != "" {
			t.Errorf("jitter %v: two runs with one seed differ:\n%s", jitter, diff)
		}
		if slices.Equal(first, trace(t, link, 2)) {
			t.Errorf("jitter %v: two seeds give the same run", jitter)
		}
	}
}

func TestSeedRepeatsABulkTransfer(t *testing.T) {
	const size = 200_000
	o := Options{Planet: star(planet.Link{Delay: 40 * time.Millisecond, Jitter: 10 * time.Millisecond, Loss: 0.05}), Seed: 7}
	var took []time.Duration
	for range 3 {
		RunWith(t, o, func(t *testing.T, p *Planet) {
			began := time.Now()
			listener := must(p.Gateway("a").Listen("tcp", ":9"))
			out := must(p.Gateway("b").DialContext(t.Context(), "tcp", "a:9"))
			must(out.Write([]byte{1}))
			in := must(listener.Accept())
			go func() { must(out.Write(make([]byte, size))) }()
			must(io.CopyN(io.Discard, in, 1+size))
			took = append(took, time.Since(began))
		})
	}
	if slices.Min(took) != slices.Max(took) {
		t.Errorf("runs with one seed took %v", took)
	}
}

// requests returns the results of HTTP requests between all members, with loss and faults together.
func requests(t *testing.T, seed uint64) (events []string) {
	link := planet.Link{Delay: 20 * time.Millisecond, Jitter: 3 * time.Millisecond, Loss: 0.03}
	var mu sync.Mutex
	RunWith(t, Options{Planet: star(link), Members: map[string]int{"b": 2}, Seed: seed}, func(_ *testing.T, p *Planet) {
		for _, site := range []string{"a", "b"} {
			p.Go(site, serveNames)
		}
		for from, to := range map[string]string{"a": "b", "c": "a"} {
			p.Go(from, func(ctx context.Context, m *Member) error {
				client := m.Gateway.HTTPClient()
				client.Timeout = 3 * time.Second
				for sleep.For(ctx, 317*time.Millisecond) == nil {
					name, err := get(client, to)
					mu.Lock()
					events = append(events, fmt.Sprint(time.Now().Format(time.StampMicro), " ", from, " ", name, " ", err == nil))
					mu.Unlock()
				}
				return nil
			})
		}
		p.InjectFaults(100*time.Second, nil)
	})
	slices.Sort(events)
	return events
}

func TestSeedRepeatsLossAndFaultsTogether(t *testing.T) {
	testwait.Slow(t)
	for seed := range uint64(*repeatedSeeds) {
		if diff := cmp.Diff(requests(t, seed), requests(t, seed)); diff != "" {
			t.Errorf("two runs with the seed %d differ:\n%.900s", seed, diff)
		}
	}
}

// failed is a test that has failed. It keeps its log.
type failed struct {
	testing.TB
	log string
}

func (*failed) Failed() bool { return true }

func (f *failed) Logf(format string, args ...any) { f.log += fmt.Sprintf(format+"\n", args...) }

func TestSeedRepeatsTheFaults(t *testing.T) {
	var logs []string
	test := func(t *testing.T, p *Planet) {
		f := &failed{TB: t}
		p.t = f
		serve := func(site string) { serveEcho(p.Gateway(site)) }
		for _, site := range p.Sites() {
			serve(site)
		}
		p.InjectFaults(2*time.Minute, serve)
		logs = append(logs, f.log)
		for _, site := range p.Sites() {
			if _, err := call(p.Gateway("a"), site); err != nil {
				t.Errorf("after the faults: %v", err)
			}
		}
	}
	o := Options{Planet: star(planet.Link{Delay: 20 * time.Millisecond}), Seed: 7}
	RunSeeds(t, o, 2, test)
	t.Setenv(seedVariable, "8")
	RunSeeds(t, o, 2, test)
	all := strings.Join(logs, "\n")
	if len(logs) != 3 || logs[0] == logs[1] || logs[1] != logs[2] || !strings.Contains(all, "crash") || !strings.Contains(all, "partition") {
		t.Errorf("faults of the seeds 7, 8 and 8:\n%s", all)
	}
}

func TestFailurePrintsItsSeed(t *testing.T) {
	f := new(failed)
	synctest.Test(t, func(t *testing.T) {
		f.TB = t
		newPlanet(f, Options{Planet: &planet.Planet{Sites: []planet.Site{{Name: "a"}}}, Seed: 42})
	})
	if !strings.Contains(f.log, "MESHTEST_SEED=42") {
		t.Errorf("log: %q", f.log)
	}
}

// Many sockets send on one link at the same instants. In the two runs, they write in opposite orders.
// With 100 flows, some would share one of the 1,024 queues of FQ-CoDel in nearly every run.
func TestFateOfAPacketDoesNotDependOnTheOrderOfGoroutines(t *testing.T) {
	arrivals := func(reversed bool) (events []string) {
		RunWith(t, Options{Planet: star(planet.Link{Delay: 20 * time.Millisecond, Loss: 0.3})}, func(t *testing.T, p *Planet) {
			in := must(p.Gateway("a").ListenPacket("udp", ":9"))
			var sends []func(round int)
			for i := range 100 {
				out := must(p.Gateway("b").DialContext(t.Context(), "udp", "a:9"))
				sends = append(sends, func(round int) { must(fmt.Fprint(out, round, i)) })
			}
			for round := range 3 {
				for _, send := range sends {
					send(round)
				}
				if round == 0 && reversed {
					slices.Reverse(sends)
				}
				time.Sleep(100 * time.Millisecond)
			}
			_ = in.SetReadDeadline(time.Now().Add(time.Second))
			b := make([]byte, 16)
			for n, _, err := in.ReadFrom(b); err == nil; n, _, err = in.ReadFrom(b) {
				events = append(events, string(b[:n]))
			}
		})
		return events
	}
	first := arrivals(false)
	if diff := cmp.Diff(first, arrivals(true)); diff != "" || len(first) == 0 {
		t.Errorf("%d datagrams have arrived, and the runs differ in:\n%s", len(first), diff)
	}
}

func TestCrashInSyncWaitsForTheOtherGoroutines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var held sync.Mutex
		held.Lock()
		defer held.Unlock()
		var steps atomic.Int64
		go func() {
			for range 1000 {
				steps.Add(1)
				runtime.Gosched()
			}
			held.Lock()
			defer held.Unlock()
		}()
		if awaitIdle(); steps.Load() != 1000 {
			t.Errorf("the other goroutine has made %d of 1000 steps", steps.Load())
		}
	})
}

func TestDialsThatWaitForAPathGoOnInTheOrderOfTheirCalls(t *testing.T) {
	RunWith(t, twoSites(), func(t *testing.T, p *Planet) {
		listener := must(p.Gateway("a").Listen("tcp", ":9"))
		g := p.Gateway("b")
		p.Partition([]string{"b"})
		time.Sleep(20 * time.Second)
		const dials = 16
		for i := range byte(dials) {
			go func() { must(must(g.DialContext(t.Context(), "tcp", "a:9")).Write([]byte{i})) }()
			time.Sleep(time.Millisecond)
		}
		p.Heal()
		order := make([]byte, dials)
		for i := range order {
			must(must(listener.Accept()).Read(order[i : i+1]))
		}
		if !slices.IsSorted(order) {
			t.Errorf("the dials have arrived in the order %v", order)
		}
	})
}

func TestDialsThatWaitForAPathGetTheSameReplicasInEachRun(t *testing.T) {
	replicas := func() (names [16]string) {
		o := Options{Planet: star(planet.Link{Delay: 20 * time.Millisecond}), Members: map[string]int{"b": 2}}
		RunWith(t, o, func(_ *testing.T, p *Planet) {
			p.Go("b", serveNames)
			client := p.Gateway("a").HTTPClient()
			p.Partition([]string{"b"})
			time.Sleep(20 * time.Second)
			var requests sync.WaitGroup
			for i := range names {
				requests.Go(func() { names[i] = must(get(client, "b")) })
				time.Sleep(time.Millisecond)
			}
			p.Heal()
			requests.Wait()
			client.CloseIdleConnections()
		})
		return names
	}
	if first, second := replicas(), replicas(); first != second {
		t.Errorf("two runs with one seed have reached\n%v and\n%v", first, second)
	}
}
