package meshtest

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"
)

const seedVariable = "MESHTEST_SEED"

// These are the bounds of a fault of InjectFaults, and of the pause before the fault.
const (
	minFault = time.Second
	maxFault = 30 * time.Second
)

// RunSeeds calls [RunWith] in n subtests, with the seeds from o.Seed on. If MESHTEST_SEED is set, only that seed runs.
// With [Planet.InjectFaults], each subtest has other partitions and crashes.
func RunSeeds(t *testing.T, o Options, n int, test func(*testing.T, *Planet)) {
	t.Helper()
	if n < 1 {
		t.Fatalf("meshtest: %d seeds; want at least one", n)
	}
	if seed, set := seedFromEnvironment(t); set {
		o.Seed = seed
		n = 1
	}
	for range n {
		t.Run(fmt.Sprint("seed=", o.Seed), func(t *testing.T) { RunWith(t, o, test) })
		o.Seed++
	}
}

func seedFromEnvironment(t *testing.T) (seed uint64, set bool) {
	t.Helper()
	text := os.Getenv(seedVariable)
	if text == "" {
		return 0, false
	}
	seed, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("meshtest: %s=%q; want the number that a failed test has printed", seedVariable, text)
	}
	return seed, true
}

// Seed returns the seed of this run, for the random choices of the program under test.
func (p *Planet) Seed() uint64 { return p.options.Seed }

func (p *Planet) logSeed() {
	if p.t.Failed() {
		p.t.Logf("meshtest: repeat this run with %s=%d", seedVariable, p.Seed())
	}
}

// InjectFaults partitions the network and crashes running sites for the duration d, and logs each fault. The seed
// determines the faults, which follow each other and last up to 30 s. When InjectFaults returns, the last fault has ended.
//
// After a crash, InjectFaults starts the gateway of the site again, and calls restart, which starts the program on
// [Planet.Gateway]. If restart is nil, there are only partitions.
func (p *Planet) InjectFaults(d time.Duration, restart func(site string)) {
	p.t.Helper()
	running := slices.DeleteFunc(p.Sites(), func(name string) bool { return p.sites[name].gateway == nil })
	if len(running) < 2 {
		p.t.Fatal("meshtest: InjectFaults needs two running sites")
	}
	began := time.Now()
	wait := func() {
		time.Sleep(min(minFault+time.Duration(p.random.Int64N(int64(maxFault-minFault))), d-time.Since(began)))
	}
	log := func(event string, sites []string) {
		p.t.Logf("meshtest: %v: %s %v", time.Since(began).Round(time.Millisecond), event, sites)
	}
	for wait(); time.Since(began) < d; wait() {
		p.random.Shuffle(len(running), func(i, j int) { running[i], running[j] = running[j], running[i] })
		if restart != nil && p.random.IntN(2) == 0 {
			log("crash", running[:1])
			p.Crash(running[0])
			wait()
			log("start", running[:1])
			p.Start(running[0])
			restart(running[0])
			continue
		}
		group := running[:1+p.random.IntN(len(running)/2)]
		log("partition", group)
		p.Partition(group)
		wait()
		log("heal", group)
		p.Heal()
	}
}
