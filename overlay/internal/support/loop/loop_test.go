package loop

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestTriggerMergesEvents(t *testing.T) {
	trigger := NewTrigger()
	trigger.Fire()
	trigger.Fire()
	if len(trigger) != 1 {
		t.Errorf("%d passes are pending, want 1", len(trigger))
	}
}

func TestSleepEndsWithTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		start := time.Now()
		if !Sleep(ctx, time.Second) || Sleep(ctx, time.Hour) || time.Since(start) != time.Minute {
			t.Errorf("slept %v, want a full second and then the rest of a minute", time.Since(start))
		}
	})
}

func TestScaleOnlyLengthensIntervalsOfLargeMeshes(t *testing.T) {
	if small, large := Scale(time.Second, 3), Scale(time.Second, 1000); small != time.Second || large != 5*time.Second {
		t.Errorf("got %v and %v, want 1s and 5s", small, large)
	}
}
