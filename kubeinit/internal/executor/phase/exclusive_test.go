package phase_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// apiSteps returns a step that takes the API down for a minute, and steps of other hosts that
// need it for ten seconds each.
func apiSteps() []phase.Step {
	var down atomic.Bool
	restart := failing(step(phase.Policy, "a", "restart"), func() error {
		down.Store(true)
		defer down.Store(false)
		time.Sleep(time.Minute)
		return nil
	})
	restart.Exclusive = true
	use := func() error {
		time.Sleep(10 * time.Second)
		if down.Load() {
			return errors.New("the API is down")
		}
		return nil
	}
	return []phase.Step{restart, failing(step(phase.Join, "b", "x"), use), failing(step(phase.Join, "c", "x", "join/b/x"), use)}
}

func TestExclusiveStepRunsBesideNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		result, err := newWorld("a", "b", "c").executor().Apply(t.Context(), apiSteps())
		if err != nil || result.Count(phase.StateDone) != 3 {
			t.Errorf("%v: %+v", err, result.Steps)
		}
	})
}

func TestExclusiveStepWithoutChangesDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, steps := newWorld("a", "b", "c"), apiSteps()
		if _, err := w.executor().Apply(t.Context(), steps[:1]); err != nil {
			t.Fatal(err)
		}
		result, err := w.executor().Apply(t.Context(), steps)
		if got := result.Steps[0]; err != nil || got.State != phase.StateUnchanged || got.Duration != 0 {
			t.Errorf("%v: %+v", err, got)
		}
	})
}

func TestExclusiveStepChangesNothingAfterAnInterrupt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		steps := apiSteps()
		steps[0].Needs = []string{"prepare/a/slow"}
		steps = append(steps, failing(step(phase.Prepare, "a", "slow"), func() error { time.Sleep(time.Second); return nil }))
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		result, _ := newWorld("a", "b", "c").executor().Apply(ctx, steps)
		if got := result.Steps[0]; got.State != phase.StateInterrupted || got.Tries != 0 {
			t.Errorf("%+v", got)
		}
	})
}
