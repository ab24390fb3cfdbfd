package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/steady"
	"github.com/planetmesh/planetmesh/lab/sim/trust/oracle"
	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
)

// noPanic is what a run breaks that ends without a result.
const noPanic oracle.Invariant = "no gateway panics or hangs"

// runTimeout is in real time. A run takes seconds.
const runTimeout = 10 * time.Minute

// runner runs schedules with one build, each in a process of its own.
type runner struct {
	options      options
	dir, program string
	cpu          atomic.Int64
}

func newRunner(ctx context.Context, o options, patch string) (*runner, error) {
	dir, err := os.MkdirTemp("", "sim-trust")
	if err != nil {
		return nil, err
	}
	r := &runner{options: o, dir: dir}
	if r.program, err = build(ctx, dir, patch); err != nil {
		return nil, errors.Join(fmt.Errorf("build the simulator: %w", err), os.RemoveAll(dir))
	}
	return r, nil
}

func (r *runner) close() { _ = os.RemoveAll(r.dir) }

func (r *runner) cpuTime() time.Duration { return time.Duration(r.cpu.Load()) }

// run runs one schedule. The process sees the same arguments and environment each time, so that it repeats.
func (r *runner) run(ctx context.Context, s schedule.Schedule) (result schedule.Result) {
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	input, _ := json.Marshal(s) // it has no type that can fail
	cmd := exec.CommandContext(ctx, r.program, "-test.run", "^TestPipe$", "-pipe", fmt.Sprint("-log=", r.options.log))
	cmd.Args[0], cmd.Dir, cmd.Env = "play.test", "/", steady.Env()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var stdout, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(input), &stdout, &stderr
	if r.options.log {
		cmd.Stderr = os.Stdout
	}
	err := cmd.Run()
	if state := cmd.ProcessState; state != nil {
		r.cpu.Add(int64(state.UserTime() + state.SystemTime()))
	}
	if err == nil {
		err = json.Unmarshal(stdout.Bytes(), &result)
	}
	if err != nil {
		// Of a dump of all goroutines, those that wait for a channel or a timer explain nothing.
		parts := slices.DeleteFunc(strings.Split(stdout.String()+stderr.String(), "\n\n"), func(part string) bool { return strings.Contains(part, "(durable)") })
		text := fmt.Sprintf("%v\n%.3000s", err, strings.Join(parts, "\n\n"))
		return schedule.Result{Schedule: s, Violation: &oracle.Violation{Invariant: noPanic, Text: text}}
	}
	return result
}

// runAll runs schedules, several at a time, and yields their results in order until ctx ends.
func (r *runner) runAll(ctx context.Context, schedules []schedule.Schedule) iter.Seq[schedule.Result] {
	return func(yield func(schedule.Result) bool) {
		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		started := make(chan chan schedule.Result, r.options.jobs-1)
		wg.Go(func() {
			defer close(started)
			for _, s := range schedules {
				result := make(chan schedule.Result, 1)
				select {
				case started <- result:
					wg.Go(func() { result <- r.run(ctx, s) })
				case <-ctx.Done():
					return
				}
			}
		})
		for pending := range started {
			if result := <-pending; ctx.Err() != nil || !yield(result) {
				return
			}
		}
	}
}

// shrink returns the run of a short schedule that breaks the same invariant.
func (r *runner) shrink(ctx context.Context, failed schedule.Result) schedule.Result {
	ctx, cancel := context.WithTimeout(ctx, r.options.shrink)
	defer cancel()
	schedule.Shrink(failed.Schedule, func(s schedule.Schedule) (schedule.Schedule, bool) {
		if ctx.Err() != nil {
			return s, false
		}
		result := r.run(ctx, s)
		if ctx.Err() != nil || result.Violation == nil || result.Violation.Invariant != failed.Violation.Invariant {
			return s, false
		}
		failed = result
		return result.Schedule, true
	})
	return failed
}
