// Package testwait separates what a test requires from how fast the machine is.
//
// A test waits for a condition with [Until] or [True], which fail only after [Deadline]. A limit on real time or on
// lost packets is a [Budget]. Budgets are enforced by make timing, which runs one test at a time on an idle machine:
//
//	func TestGatewayComesBack(t *testing.T) {
//		testwait.Timed(t)
//		took := testwait.Until(t, lab.FullyConnected)
//		testwait.Budget(t, "restart", took, 10*time.Second)
//	}
//
// Virtual time does not depend on the machine, so a test in a testing/synctest bubble states its limit with [Within].
package testwait

import (
	"context"
	"errors"
	"testing"
	"time"
)

// Deadline bounds every wait in real time. A wait that reaches Deadline shows a fault, also on a busy machine.
const Deadline = 2 * time.Minute

// The pause between two checks is a sixteenth of the time that has passed, within these bounds.
const (
	minPause = time.Millisecond
	maxPause = 100 * time.Millisecond
)

// Until waits until check returns nil, and returns how long that took. After Deadline, the test fails with the last error.
func Until(t testing.TB, check func() error) time.Duration {
	t.Helper()
	return UntilWithin(t, Deadline, check)
}

// True is Until for a condition that has no state to print.
func True(t testing.TB, what string, holds func() bool) time.Duration {
	t.Helper()
	return Within(t, Deadline, what, holds)
}

// Within is True with another limit: for virtual time, or for an operation that takes longer than Deadline.
func Within(t testing.TB, limit time.Duration, what string, holds func() bool) time.Duration {
	t.Helper()
	pending := errors.New("still waiting for: " + what)
	return UntilWithin(t, limit, func() error {
		if holds() {
			return nil
		}
		return pending
	})
}

// UntilWithin is Until with another limit: for virtual time, or for an operation that takes longer than Deadline.
func UntilWithin(t testing.TB, limit time.Duration, check func() error) time.Duration {
	t.Helper()
	start := time.Now()
	if passesEarly(check) { // only make flakes checks here, in quick succession, to expose races in tests
		return time.Since(start)
	}
	for {
		err := check()
		took := time.Since(start)
		if err == nil {
			return took
		}
		if took >= limit {
			t.Fatalf("after %v: %v", limit, err)
		}
		time.Sleep(min(max(took/16, minPause), maxPause, limit-took))
	}
}

// Receive returns the next value of c, or the zero value if c is closed. After Deadline, the test fails.
func Receive[T any](t testing.TB, what string, c <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(Deadline):
		t.Fatalf("after %v: still waiting for: %s", Deadline, what)
	}
	return value
}

// Context returns a context that ends after Deadline, or with the test.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), Deadline)
	t.Cleanup(cancel)
	return ctx
}
