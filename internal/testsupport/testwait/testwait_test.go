package testwait

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A recorder is a test whose failures are only recorded.
type recorder struct {
	testing.TB
	name, failure string
}

func (r *recorder) Name() string                      { return r.name }
func (r *recorder) Errorf(format string, args ...any) { r.failure += fmt.Sprintf(format, args...) }
func (r *recorder) Fatalf(format string, args ...any) {
	r.Errorf(format, args...)
	runtime.Goexit()
}

func failureOf(t *testing.T, name string, test func(testing.TB)) string {
	r := &recorder{TB: t, name: name}
	var running sync.WaitGroup
	running.Go(func() { test(r) })
	running.Wait()
	return r.failure
}

func TestWaitsEndAtTheConditionOrAtTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		after := func(d time.Duration) func() bool {
			start := time.Now()
			return func() bool { return time.Since(start) >= d }
		}
		if took := True(t, "a minute", after(time.Minute)); took < time.Minute || took > time.Minute+maxPause {
			t.Errorf("the wait for a minute took %v", took)
		}
		Within(t, time.Second, "exactly the limit", after(time.Second))
		for want, test := range map[string]func(testing.TB){
			"after 1s: still waiting for: late":    func(t testing.TB) { Within(t, time.Second, "late", after(time.Second+1)) },
			"after 2m0s: still waiting for: value": func(t testing.TB) { Receive(t, "value", make(chan int)) },
			"after 2m0s: state at 2m0s": func(t testing.TB) {
				start := time.Now()
				Until(t, func() error { return fmt.Errorf("state at %v", time.Since(start)) })
			},
		} {
			if got := failureOf(t, "TestWait", test); got != want {
				t.Errorf("failure = %q, want %q", got, want)
			}
		}
	})
}

func TestBudgetsFailOnlyInMakeTiming(t *testing.T) {
	Timed(&recorder{name: "TestTimed"})
	for _, tt := range []struct {
		timing, test string
		got          int
		want         string
	}{
		{"", "TestTimed/sub", 3, ""},
		{"1", "TestTimed/sub", 2, ""},
		{"1", "TestTimed/sub", 3, "lost: 3 (at most 2)"},
		{"1", "TestTimed", 1, "rate: 1 (at least 2)"},
		{"", "TestOther/sub", 2, "(t) in TestOther"},
	} {
		t.Setenv("PLANETMESH_TIMING", tt.timing)
		got := failureOf(t, tt.test, func(t testing.TB) {
			Budget(t, "lost", tt.got, 2)
			Minimum(t, "rate", tt.got, 2)
		})
		if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
			t.Errorf("%+v: failure = %q", tt, got)
		}
	}
}
