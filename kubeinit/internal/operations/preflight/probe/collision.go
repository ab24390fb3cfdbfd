package probe

import (
	"context"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// PortInUse reports whether the text of an error of Group.Start says that another process has the probe port.
func PortInUse(text string) bool { return strings.Contains(text, "address already in use") }

// RetryCollisions repeats a measurement while it collides with the agents of another run, eight times at most. Two runs can each
// hold the port on some hosts, so measure must stop its agents before it returns, and the backoff is random.
func RetryCollisions(ctx context.Context, measure func() (collided bool)) {
	const retries = 8
	for attempt := 1; ; attempt++ {
		collided := measure()
		if !collided || attempt > retries {
			return
		}
		if sleep.For(ctx, time.Second+rand.N(time.Duration(attempt)*2*time.Second)) != nil {
			return
		}
	}
}
