package command

import (
	"context"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

func TestPacerNoticesACollectionAndTheEnd(t *testing.T) {
	var noticed atomic.Bool
	go func() { noticed.Store(awaitCollection(t.Context())) }()
	testwait.True(t, "a collection is noticed", func() bool {
		runtime.GC()
		return noticed.Load()
	})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if awaitCollection(ctx) {
		t.Error("the wait does not end with its context")
	}
}
