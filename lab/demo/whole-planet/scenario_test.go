//go:build crowd

package wholeplanet

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
	"github.com/planetmesh/planetmesh/planet"
)

// PlanetLab had so many machines at so many sites. Smaller planets have the same share of pairs.
const allGateways, allSites = 1353, 717

// idleGoal is what a gateway of the whole planet may send while nothing happens, in bytes a second.
const idleGoal = 1000

var (
	limited     = flag.Bool("limited", false, "give the seed 2 cores and 1 Gbit/s, and each other gateway a quarter of a core and 10 Mbit/s")
	onlyStart   = flag.Bool("start", false, "give each gateway a site of its own, and end after the idle minute")
	smallRouter = overlaytest.Capacity{Rate: 10e6 / 8, Buffer: 250 * time.Millisecond, CPU: 0.25}
	server      = overlaytest.Capacity{Rate: 1e9 / 8, Buffer: 250 * time.Millisecond, CPU: 2}
)

// figures are the results of one run of the scenario.
type figures struct {
	Gateways, Sites            int
	Start, Join, Moved, Healed time.Duration // virtual
	StartBytes                 float64       // what a gateway sends until the start is over
	Idle, IdleWithHeaders      float64       // bytes a second that a gateway sends

	Wall   time.Duration
	CPU    time.Duration `json:"Processor"` // the key in saved results
	Memory int64         // the most that was resident, in bytes
}

// missed returns the goals that f misses, if an idle gateway may send maxIdle bytes a second.
func (f figures) missed(maxIdle float64) (out []string) {
	for goal, met := range map[string]bool{
		"start": f.Start <= 30*time.Second, "join": f.Join <= 3*time.Second, "routes": f.Moved <= time.Second,
		"healing": f.Healed <= 10*time.Second, "idle": f.Idle <= maxIdle,
	} {
		if !met {
			out = append(out, goal)
		}
	}
	slices.Sort(out)
	return out
}

// until measures the virtual time until check returns nil. The fixed step is the resolution of the published figures.
func until(t *testing.T, step time.Duration, check func() error) time.Duration {
	t.Helper()
	for began := time.Now(); ; time.Sleep(step) {
		synctest.Wait()
		if err := check(); err == nil {
			return time.Since(began)
		} else if time.Since(began) > 2*time.Minute {
			t.Fatal(err)
		}
	}
}

// newWorld returns a world whose gateways have joined and stand where the file says, and their continents.
func newWorld(t *testing.T, gateways, sites int) (*overlaytest.World, [][]int) {
	whole, err := planet.Load("../../../examples/planets/717-sites.json")
	if err != nil {
		t.Fatal(err)
	}
	names, numbered, continent := whole.Names()[:sites], make(map[string]string), make(map[string]string)
	for i, name := range names {
		numbered[name] = fmt.Sprint("site", i)
		continent[numbered[name]], _, _ = strings.Cut(name, "-")
	}
	p, err := whole.Only(names...).Renamed(numbered)
	if err != nil {
		t.Fatal(err)
	}
	w := overlaytest.NewWorld(t, overlaytest.WorldOptions{Gateways: gateways, Pairs: gateways - sites})
	w.Links(func() {
		w.SetDefault(overlaytest.Link{Delay: time.Millisecond}) // within a site
		err = w.SetDistances(p.At(0))
	})
	if err != nil {
		t.Fatal(err)
	}
	parts := make(map[string][]int)
	for _, g := range w.Gateways() {
		if *limited {
			g.Host().SetCapacity(smallRouter)
		}
		parts[continent[g.Site]] = append(parts[continent[g.Site]], g.Index)
	}
	if *limited {
		w.Gateway(0).Host().SetCapacity(server)
	}
	return w, slices.Collect(maps.Values(parts))
}

// runScenario is a cold start through one seed, one join, a quiet minute, the loss of a tenth, and two
// minutes in which each continent is alone. The figures are reported after each phase.
func runScenario(t *testing.T, gateways int, report func(figures)) {
	f := figures{Gateways: gateways, Sites: (gateways*allSites + allGateways - 1) / allGateways}
	if *onlyStart {
		f.Sites = gateways
	}
	w, continents := newWorld(t, f.Gateways, f.Sites)
	defer func() {
		for _, g := range w.Gateways() { // at once, or all others would follow the end of each
			g.Crash()
		}
		w.Close()
	}()
	report(f)
	enrolled := w.Network().Stats().Bytes
	last := w.Gateway(f.Sites - 1) // alone at its site
	for _, g := range w.Gateways() {
		if g != last {
			start(t, g)
		}
	}
	f.Start = until(t, 250*time.Millisecond, w.Converged)
	f.StartBytes = float64(w.Network().Stats().Bytes-enrolled) / float64(gateways)
	report(f)

	time.Sleep(20 * time.Second)
	start(t, last)
	f.Join = until(t, 50*time.Millisecond, func() error {
		if n := w.Reaching(last); 100*n < 99*(gateways-1) {
			return fmt.Errorf("%d gateways reach the new one", n)
		}
		return nil
	})
	report(f)

	const window, ipv4AndUDP = time.Minute, 28
	time.Sleep(40 * time.Second)
	before := w.Network().Stats()
	time.Sleep(window)
	after, share := w.Network().Stats(), float64(gateways)*window.Seconds()
	f.Idle = float64(after.Bytes-before.Bytes) / share
	f.IdleWithHeaders = f.Idle + float64(after.Packets-before.Packets)*ipv4AndUDP/share
	report(f)
	if *onlyStart {
		return
	}

	for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(gateways - 1)[:gateways/10] {
		w.Gateway(i + 1).Crash()
	}
	f.Moved = until(t, 10*time.Millisecond, w.Rerouted)
	report(f)

	until(t, time.Second, w.Aware)
	w.Partition(continents...)
	time.Sleep(2 * time.Minute)
	w.Heal()
	f.Healed = until(t, 250*time.Millisecond, w.Converged)
	report(f)
}

func start(t *testing.T, g *overlaytest.Gateway) {
	if err := g.Start(); err != nil {
		t.Fatal(err)
	}
}

func TestSmallPlanetMeetsItsGoals(t *testing.T) {
	testwait.Long(t)
	var f figures
	synctest.Test(t, func(t *testing.T) { runScenario(t, 70, func(now figures) { f = now }) })
	// The gateways of a small mesh send more than idleGoal: fewer of their paths are idle, and each of their
	// more frequent changes of a gossip partner costs a handshake.
	if t.Logf("%+v", f); len(f.missed(2*idleGoal)) > 0 {
		t.Errorf("missed: %v", f.missed(2*idleGoal))
	}
}
