package testwait

import (
	"cmp"
	"os"
	"strings"
	"sync"
	"testing"
)

// timed has the names of the top-level tests that have called Timed.
var timed sync.Map

// Timing reports whether budgets are enforced. make timing sets the variable.
func Timing() bool { return os.Getenv("PLANETMESH_TIMING") != "" }

// Timed declares that a test has budgets. Call Timed in the body of the top-level test function, because make timing
// selects its tests by searching the source for that call.
func Timed(t testing.TB) { timed.Store(t.Name(), true) }

// Budget logs a measured value beside its upper limit. A value above the limit fails the test only in make timing.
func Budget[T cmp.Ordered](t testing.TB, what string, got, limit T) {
	t.Helper()
	reporter(t, got <= limit)("budget: %s: %v (at most %v)", what, got, limit)
}

// Minimum is Budget for a lower limit, such as a rate.
func Minimum[T cmp.Ordered](t testing.TB, what string, got, limit T) {
	t.Helper()
	reporter(t, got >= limit)("budget: %s: %v (at least %v)", what, got, limit)
}

// reporter returns t.Errorf for a missed budget in make timing, and t.Logf otherwise.
func reporter(t testing.TB, met bool) func(string, ...any) {
	t.Helper()
	name, _, _ := strings.Cut(t.Name(), "/")
	if _, ok := timed.Load(name); !ok {
		t.Errorf("make timing would not enforce this budget; call testwait.Timed(t) in %s", name)
	}
	if !met && Timing() {
		return t.Errorf
	}
	return t.Logf
}

// Long leaves a slow test out of the runs with -short: make test, and CI's run with the race detector.
// make test-long runs the test without the race detector, and make race runs the test with it.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("a long test; make test-long runs it")
	}
}

// Slow leaves a test that needs about a second out of make test. Unlike a Long test, it still runs with CI's race detector.
func Slow(t testing.TB) {
	t.Helper()
	if testing.Short() && !raceDetector {
		t.Skip("a slow test; make test-long runs it")
	}
}
