package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

type options struct {
	runs, loops, parallel int
	tag, wrapper          string
}

// A program is the test binary of a package, with the tests that are repeated.
type program struct {
	dir   string
	tests []string
	file  string
}

// repeat runs all programs in each round, so that a test meets other neighbours in each run.
func repeat(ctx context.Context, out io.Writer, o options, programs []*program) error {
	dir, err := os.MkdirTemp("", "planetmesh-flakes.")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // only the test programs are there
	tests := 0
	for _, p := range programs {
		tests += len(p.tests)
	}
	fmt.Fprintf(out, "flakes: %d tests in %d packages, beside %d busy loops\n", tests, len(programs), o.loops)
	if err := link(ctx, o.tag, dir, programs); err != nil {
		return err
	}

	defer startBusyLoops(o.loops)()
	t := tally{out: out, failures: make(map[string]int)}
	began := time.Now()
	var running errgroup.Group
	running.SetLimit(o.parallel)
	for round := 1; round <= o.runs && ctx.Err() == nil; round++ {
		t.printf("flakes: run %d of %d begins after %v\n", round, o.runs, time.Since(began).Round(time.Second))
		for _, p := range programs {
			running.Go(func() error {
				if output, err := p.run(ctx, o.wrapper); err != nil && ctx.Err() == nil {
					t.add(p.dir, output, err)
				}
				return nil
			})
		}
	}
	if err := errors.Join(running.Wait(), ctx.Err()); err != nil {
		return err
	}

	for _, test := range slices.Sorted(maps.Keys(t.failures)) {
		fmt.Fprintf(out, "%s failed in %d of %d runs\n", test, t.failures[test], o.runs)
	}
	fmt.Fprintf(out, "flakes: packages %d, runs of each %d, failed %d\n", len(programs), o.runs, t.failedRuns)
	if t.failedRuns > 0 {
		return errors.New("a test has failed; fix its cause, because a longer timeout or a retry only hides a race")
	}
	return nil
}

func link(ctx context.Context, tag, dir string, programs []*program) error {
	linking, ctx := errgroup.WithContext(ctx)
	linking.SetLimit(runtime.NumCPU())
	for i, p := range programs {
		p.file = filepath.Join(dir, fmt.Sprint(i), filepath.Base(p.dir)+".test")
		linking.Go(func() error {
			command := exec.CommandContext(ctx, "go", "-C", p.dir, "test", "-c", "-vet=off", "-tags", tag, "-ldflags=-s", "-o", p.file)
			if output, err := command.CombinedOutput(); err != nil {
				return fmt.Errorf("build the tests of %s: %w\n%s", p.dir, err, output)
			}
			return nil
		})
	}
	return linking.Wait()
}

func (p *program) run(ctx context.Context, wrapper string) ([]byte, error) {
	args := []string{p.file, "-test.paniconexit0", "-test.timeout=30m", "-test.run=^(" + strings.Join(p.tests, "|") + ")$"}
	if wrapper != "" {
		args = slices.Insert(args, 0, wrapper)
	}
	command := exec.CommandContext(ctx, args[0], args[1:]...)
	command.Dir = p.dir
	command.Env = append(os.Environ(), "PLANETMESH_FLAKES=1") // see internal/testsupport/testwait
	command.Cancel = func() error { return command.Process.Signal(os.Interrupt) }
	command.WaitDelay = time.Minute // a process that the tests have left behind holds the output open
	return command.CombinedOutput()
}

// startBusyLoops keeps n threads busy until stop is called.
func startBusyLoops(n int) (stop func()) {
	runtime.GOMAXPROCS(n + runtime.NumCPU()) // the loops must not delay the other goroutines of this program
	ctx, cancel := context.WithCancel(context.Background())
	var loops sync.WaitGroup
	for range n {
		loops.Go(func() {
			for ctx.Err() == nil { //nolint:revive // the empty loop is the load
			}
		})
	}
	return func() {
		cancel()
		loops.Wait()
	}
}

// A tally counts the failures, and prints the output of each test's first failure.
type tally struct {
	mu         sync.Mutex
	out        io.Writer
	failedRuns int
	failures   map[string]int // by package and test
}

var failedTest = regexp.MustCompile(`(?m)^--- FAIL: (\S+)`)

func (t *tally) add(dir string, output []byte, err error) {
	var tests []string
	for _, match := range failedTest.FindAllSubmatch(output, -1) {
		tests = append(tests, dir+" "+string(match[1]))
	}
	if len(tests) == 0 { // a panic or a timeout
		tests = []string{dir}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failedRuns++
	isNew := false
	for _, test := range tests {
		t.failures[test]++
		isNew = isNew || t.failures[test] == 1
	}
	if isNew {
		fmt.Fprintf(t.out, "%s: %v\n%s\n", dir, err, output)
	}
}

func (t *tally) printf(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	fmt.Fprintf(t.out, format, args...)
}
