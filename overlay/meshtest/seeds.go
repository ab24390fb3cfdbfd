package meshtest

import (
	"fmt"
	"os"
	"strconv"
	"testing"
)

const seedVariable = "MESHTEST_SEED"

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

// announceSeed prints the seed to stderr before a run. The log of the test is not enough, because it is lost if a panic in
// any goroutine, log.Fatal or a timeout ends the process. go test hides the line if the package passes.
func announceSeed(t *testing.T, seed uint64) {
	fmt.Fprintf(os.Stderr, "meshtest: %s runs with %s=%d\n", t.Name(), seedVariable, seed)
}

func (p *Planet) logSeed() {
	if p.t.Failed() {
		p.t.Logf("meshtest: repeat this run with %s=%d", seedVariable, p.Seed())
	}
}
