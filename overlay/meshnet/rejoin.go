package meshnet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

// An ephemeral member ends when its certificate expires, for example because its machine was asleep. If its ticket is
// reusable, Gateway.run then redeems the ticket again, and opens a new mesh as a new member.
//
// run publishes each step as a new Gateway.state: an open mesh, or the error of the last join. A call that finds the
// mesh ended waits on the state's channel replaced, and then looks at the next state. That channel is nil if no further
// state will come.

const (
	// rejoinPause is the mean random pause after a failed join. It is random, because all members of a ticket expire together.
	rejoinPause = 10 * time.Second
	// minRejoinPause comes before the random pause. It is the whole pause while a call waits for the join.
	minRejoinPause = time.Second
	// rejoinWait is how long a call waits for a join, which is as long as a dial waits for a path.
	rejoinWait = 10 * time.Second
)

// withMesh calls f with the current mesh. If that mesh has ended and the member joins again, withMesh waits for the next mesh.
func withMesh[T any](ctx context.Context, g *Gateway, f func(*overlay.Mesh) (T, error)) (result T, err error) {
	var timeout <-chan time.Time
	for {
		s := g.state.Load()
		err = s.err
		if err == nil {
			result, err = f(s.mesh)
		}
		ended := s.err != nil || errors.Is(err, net.ErrClosed)
		if !ended || s.replaced == nil {
			return result, err
		}
		if timeout == nil {
			timeout = time.After(rejoinWait)
		}
		// Tell run that a call is waiting, so that run cuts its pause short.
		select {
		case g.wanted <- struct{}{}:
		default:
		}
		select {
		case <-s.replaced:
		case <-timeout:
			return result, err
		case <-ctx.Done():
			return result, fmt.Errorf("%w (%w)", err, ctx.Err())
		}
	}
}

// replace stores the next state, and wakes the calls that wait. Only run calls it.
func (g *Gateway) replace(next state) {
	if last := g.state.Swap(&next); last.replaced != nil {
		close(last.replaced)
	}
}

// run replaces the mesh of an ephemeral member whenever its certificate has expired, until ctx ends or the member ends
// for another reason. A revoked member does not join again, because an operator has removed it.
// ticket is nil if the member has no reusable ephemeral ticket. run then only waits for the end of the first mesh.
func (g *Gateway) run(ctx context.Context, c overlay.Config, ticket *overlay.Ticket) {
	defer close(g.done)
	// The final state has no channel, which tells the waiting calls that no further mesh will come.
	defer func() { g.replace(state{mesh: g.Mesh(), err: g.state.Load().err}) }()
	for {
		last := g.Mesh()
		select {
		case <-ctx.Done():
			g.endSockets(overlay.ErrClosed)
			return
		case <-last.Done():
		}
		cause := last.Wait()
		mayRejoin := ticket != nil && errors.Is(cause, overlay.ErrEphemeralEnded) && last.Self().Excluded != overlay.ExcludedRemoved
		if !mayRejoin {
			g.endSockets(closedBy(cause))
			return
		}
		c.ACL = last.ACL() // the next mesh keeps the rules that the program has set at run time
		next, err := g.rejoin(ctx, c, *ticket, cause)
		if err != nil {
			if ctx.Err() == nil { // otherwise Close has interrupted the join, which is no failure
				g.failure = fmt.Errorf("%w; joining again: %w", cause, err)
			}
			closed := closedBy(cmp.Or(g.failure, overlay.ErrClosed))
			g.replace(state{mesh: last, err: closed})
			g.endSockets(closed)
			return
		}
		g.sockets.Move(next)
		g.replace(state{mesh: next, replaced: make(chan struct{})})
	}
}

// rejoin joins the mesh again and opens it. cause is why the last mesh has ended. rejoin retries while no issuer answers,
// the pool is exhausted, or a system call fails, as with EMFILE. Meanwhile, calls that time out return the last error.
func (g *Gateway) rejoin(ctx context.Context, c overlay.Config, ticket overlay.Ticket, cause error) (*overlay.Mesh, error) {
	logger(c).Warn("joining again", "err", cause)
	publishError := func(err error) {
		g.replace(state{mesh: g.Mesh(), err: fmt.Errorf("%w; joining again: %w", cause, err), replaced: make(chan struct{})})
	}
	publishError(fmt.Errorf("no issuer has answered yet: %w", ErrNoPath))
	for {
		var mesh *overlay.Mesh
		err := join(ctx, c, ticket)
		if err == nil {
			mesh, err = overlay.OpenWithoutTUN(ctx, c)
		}
		_, isErrno := errors.AsType[syscall.Errno](err)
		retry := isErrno || errors.Is(err, ErrNoPath) || errors.Is(err, ErrPoolExhausted)
		if !retry {
			return mesh, err
		}
		publishError(err)
		if err := g.pause(ctx); err != nil {
			return nil, err
		}
	}
}

// pause waits between two joins. A call that needs the mesh cuts the pause short.
func (g *Gateway) pause(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(minRejoinPause):
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-g.wanted:
	case <-time.After(rand.N(2 * rejoinPause)):
	}
	return nil
}

func (g *Gateway) endSockets(cause error) {
	if g.sockets != nil {
		g.sockets.End(cause)
	}
}

// closedBy returns an error that matches overlay.ErrClosed and cause.
func closedBy(cause error) error {
	if errors.Is(cause, overlay.ErrClosed) {
		return cause
	}
	return fmt.Errorf("%w: %w", overlay.ErrClosed, cause)
}

func logger(c overlay.Config) *slog.Logger { return cmp.Or(c.Logger, slog.New(slog.DiscardHandler)) }
