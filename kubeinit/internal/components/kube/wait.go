package kube

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// ReadyTimeout is how long a control-plane component may take to come back.
const ReadyTimeout = 5 * time.Minute

// pollInterval is the pause between two attempts of Poll.
const pollInterval = 2 * time.Second

// progressError is the error of a check that is not finished, but has made progress.
type progressError struct {
	error
	done int
}

// Unwrap gives the cause.
func (e *progressError) Unwrap() error { return e.error }

// Progress wraps the error of an unfinished check with the amount that is done, such as a number of pods.
// A [Deadline] starts again whenever that amount reaches a new maximum.
func Progress(done int, err error) error { return &progressError{err, done} }

// Deadline ends a wait that has made no progress for its timeout. The wait begins at the first call of Check.
// For example, a rollout on 100 nodes may take much longer than the timeout, as long as the number of new pods keeps rising.
type Deadline struct {
	timeout time.Duration

	since    time.Time // the start of the wait, or the time of the last progress
	mostDone int       // the highest amount of Progress; only a new maximum counts, so that a pod in a crash loop cannot extend the wait
}

type minTimeoutKey struct{}

// WithMinTimeout returns a context in which no [Deadline] is shorter than timeout.
func WithMinTimeout(ctx context.Context, timeout time.Duration) context.Context {
	return context.WithValue(ctx, minTimeoutKey{}, timeout)
}

// NewDeadline returns a Deadline with timeout, or with the longer timeout of [WithMinTimeout].
func NewDeadline(ctx context.Context, timeout time.Duration) *Deadline {
	least, _ := ctx.Value(minTimeoutKey{}).(time.Duration)
	return &Deadline{timeout: max(timeout, least)}
}

// Check takes the error of a failed attempt. It returns nil while the wait may go on, and wraps err after the timeout.
func (d *Deadline) Check(err error) error {
	if p, ok := errors.AsType[*progressError](err); ok && p.done > d.mostDone {
		d.mostDone, d.since = p.done, time.Now()
	}
	switch {
	case d.since.IsZero():
		d.since = time.Now()
	case time.Since(d.since) < d.timeout: // the wait goes on
	case d.mostDone > 0:
		return fmt.Errorf("no progress for %v: %w", d.timeout, err)
	default:
		return fmt.Errorf("not within %v: %w", d.timeout, err)
	}
	return nil
}

// Attempts yields the numbers 1, 2, 3 and so on, with a pause after each attempt, until ctx ends. The first attempt
// takes place even if ctx has ended. Use Attempts where the interval or the errors of [Poll] do not fit.
func Attempts(ctx context.Context, pause time.Duration) iter.Seq[int] {
	return func(yield func(int) bool) {
		for attempt := 1; yield(attempt); attempt++ {
			if sleep.For(ctx, pause) != nil {
				return
			}
		}
	}
}

// Poll calls check until it succeeds. After timeout without Progress it returns the last error.
func Poll(ctx context.Context, timeout time.Duration, check func() error) error {
	d := NewDeadline(ctx, timeout)
	for range Attempts(ctx, pollInterval) {
		err := check()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if err := d.Check(err); err != nil {
			return err
		}
	}
	return ctx.Err()
}
