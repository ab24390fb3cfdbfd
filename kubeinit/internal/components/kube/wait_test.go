package kube

import (
	"context"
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
