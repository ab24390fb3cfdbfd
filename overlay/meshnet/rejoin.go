package meshnet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

// rejoinPause is the mean time between two joins of a member. It varies, because all members of a ticket expire together.
const rejoinPause = 10 * time.Second

// run replaces the mesh of an ephemeral member whenever its certificate has expired, until ctx ends or the member ends
// for another reason. A revoked member does not join again: an operator has removed it. ticket is nil unless it is reusable.
func (g *Gateway) run(ctx context.Context, c overlay.Config, ticket *overlay.Ticket) {
	defer close(g.done)
	for {
		last := g.Mesh()
		select {
		case <-ctx.Done():
			g.endSockets(overlay.ErrClosed)
			return
		case <-last.Done():
		}
		cause := last.Wait()
		if ticket == nil || !errors.Is(cause, overlay.ErrEphemeralEnded) || last.Self().Excluded == overlay.ExcludedRemoved {
			g.endSockets(closedBy(cause))
			return
		}
		c.ACL = last.ACL()
		next, err := g.rejoin(ctx, c, *ticket, cause)
		if err != nil {
			if ctx.Err() == nil {
				g.failure = fmt.Errorf("%w; joining again: %w", cause, err)
			}
			closed := closedBy(cmp.Or(g.failure, overlay.ErrClosed))
			g.state.Store(&state{last, closed})
			g.endSockets(closed)
			return
		}
		g.sockets.Move(next)
		g.state.Store(&state{mesh: next})
	}
}

// rejoin repeats a join while no issuer answers, the pool is exhausted, or a system call fails, as with EMFILE.
func (g *Gateway) rejoin(ctx context.Context, c overlay.Config, ticket overlay.Ticket, cause error) (*overlay.Mesh, error) {
	logger(c).Warn("joining again", "err", cause)
	for err := overlay.ErrNoPath; ; {
		g.state.Store(&state{g.Mesh(), fmt.Errorf("%w; joining again: %w", cause, err)})
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(rand.N(2 * rejoinPause)):
		}
		var mesh *overlay.Mesh
		err = join(ctx, c, ticket)
		if err == nil {
			mesh, err = overlay.Open(ctx, c)
		}
		if _, local := errors.AsType[syscall.Errno](err); !local && !errors.Is(err, ErrNoPath) && !errors.Is(err, ErrPoolExhausted) {
			return mesh, err
		}
	}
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
