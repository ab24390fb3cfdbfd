package kube

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestAttemptsEndWithTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
		defer cancel()
		if got := slices.Collect(Attempts(ctx, time.Second)); !slices.Equal(got, []int{1, 2, 3}) {
			t.Errorf("got the attempts %v, want 1 to 3", got)
		}
		if got := slices.Collect(Attempts(ctx, time.Second)); !slices.Equal(got, []int{1}) {
			t.Errorf("got the attempts %v after the end of the context, want only the first attempt", got)
		}
	})
}

func TestMinTimeoutOnlyLengthensAWait(t *testing.T) {
	for least, want := range map[time.Duration]time.Duration{time.Second: time.Minute, time.Hour: time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			err := Poll(WithMinTimeout(t.Context(), least), time.Minute, func() error { return errors.New("not ready") })
			if got := time.Since(began); err == nil || got != want {
				t.Errorf("minimum %v: got %v after %v, want an error after %v", least, err, got, want)
			}
		})
	}
}
