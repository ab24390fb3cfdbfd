package probe

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// hungHost runs commands that never read their input.
type hungHost struct{ host.Host }

func (hungHost) Run(ctx context.Context, _ host.Command) (host.Output, error) {
	<-ctx.Done()
	return host.Output{}, ctx.Err()
}

// TestSessionGivesUpOnAnAgentThatDoesNotRead does so in virtual time.
func TestSessionGivesUpOnAnAgentThatDoesNotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startSession(t.Context(), hungHost{}, nil)
		var calls sync.WaitGroup
		for range 5 * maxRunning {
			calls.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				if _, err := s.call(ctx, Request{Count: &CountJob{}}); !errors.Is(err, errSilent) {
					t.Errorf("got %v, want %v", err, errSilent)
				}
			})
		}
		calls.Wait()
		s.Stop()
		<-s.Done()
		if _, err := s.call(t.Context(), Request{}); err == nil {
			t.Error("a call after the end succeeds")
		}
	})
}
