package meshtest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// holdMutex makes two calls on one connection, each under a mutex.
func holdMutex(t *testing.T, p *Planet) {
	serveEcho(p.Gateway("a"))
	c := must(p.Gateway("b").DialContext(t.Context(), "tcp", "a:7"))
	var mu sync.Mutex
	var calls sync.WaitGroup
	for range 2 {
		calls.Go(func() {
			mu.Lock()
			defer mu.Unlock()
			must(roundTrip(c))
		})
	}
	calls.Wait()
}

func TestMutexAcrossTheNetworkWorksInRealTime(t *testing.T) {
	o := twoSites()
	o.RealTime = true
	RunWith(t, o, func(t *testing.T, p *Planet) {
		holdMutex(t, p)
		p.Crash("a")
		p.Start("a")
		holdMutex(t, p)
	})
}

// Each row fails in a process of its own.
func TestEveryFailureNamesItsCauseAndItsSeed(t *testing.T) {
	testwait.Slow(t)
	program := func(f func() error) func(*testing.T, *Planet) {
		return func(_ *testing.T, p *Planet) {
			p.Go("a", func(context.Context, *Member) error { return f() })
			time.Sleep(time.Second)
		}
	}
	for name, row := range map[string]struct {
		test func(*testing.T, *Planet)
		says []string
	}{
		"freeze":    {holdMutex, []string{"waits for a mutex", "holdMutex", "watchdog_test.go:", "Options.RealTime", "--- FAIL"}},
		"error":     {program(func() error { return errors.New("no quorum") }), []string{"the program of a has failed: no quorum"}},
		"panic":     {program(func() error { panic("no quorum") }), []string{"the program of a has panicked: no quorum"}},
		"goroutine": {program(func() error { go panic("no quorum"); return nil }), []string{"panic: no quorum"}},
		"no-return": {program(func() error { time.Sleep(time.Hour); return nil }), []string{"still runs 1m0s", "all goroutines must end"}},
		"fatal":     {func(t *testing.T, _ *Planet) { t.Fatal("no quorum") }, []string{"no quorum"}},
	} {
		t.Run(name, func(t *testing.T) {
			const inside = "MESHTEST_FAILS"
			if os.Getenv(inside) != "" {
				RunWith(t, twoSites(), row.test)
				return
			}
			t.Parallel()
			cmd := exec.CommandContext(testwait.Context(t), os.Args[0], "-test.run=^"+t.Name()+"$")
			// The race detector can crash in a bubble with two CPUs, so the child process keeps the limit of -cpu.
			cmd.Env = append(os.Environ(), inside+"=1", seedVariable+"=42", "GOMAXPROCS="+strconv.Itoa(runtime.GOMAXPROCS(0)))
			out, err := cmd.CombinedOutput()
			for _, want := range append(row.says, "MESHTEST_SEED=42") {
				if err == nil || !strings.Contains(string(out), want) {
					t.Errorf("got %v, want a failure with %q:\n%s", err, want, out)
				}
			}
		})
	}
}
