package netstack

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
)

// How long Shutdown waits.
const (
	// progressPause is the time between two checks whether the peers acknowledge data.
	progressPause = 250 * time.Millisecond
	// finTimeout is how long the peers get to read to the end and close, before the stack resets their connections. Some
	// systems drop unread data at a reset.
	finTimeout = 250 * time.Millisecond
	// flushTimeout is how long the device gets to send the last packets.
	flushTimeout = time.Second
	// pollPause is the interval of poll. Polling is needed because gVisor has no event for an acknowledged FIN.
	pollPause = 2 * time.Millisecond
)

// ErrUndelivered says that a peer did not acknowledge data that was written to a connection.
var ErrUndelivered = errors.New("written data was not delivered")

// Shutdown closes all sockets and ends their connections, as the kernel does for a process that exits. It waits until
// the peers have acknowledged what was written. It returns ErrUndelivered if ctx ends first, or if the peers acknowledge
// nothing for the duration stall. A peer that resets its connection has refused the data, which is no error unless the
// peer restarted or was removed. Call Shutdown while the device still runs. Later calls return the same result.
func (s *Stack) Shutdown(ctx context.Context, stall time.Duration) error {
	s.shutdown.Do(func() {
		s.undelivered = s.drain(ctx, stall)
		if s.undelivered != nil && ctx.Err() != nil {
			s.undelivered = fmt.Errorf("%w: %w", s.undelivered, ctx.Err())
		}
	})
	return s.undelivered
}

// drain does the work of Shutdown. It closes the sending half of each connection, waits for the delivery of the data and
// briefly for the peers' FINs, resets the remaining connections, and waits until the device has sent the resets.
func (s *Stack) drain(ctx context.Context, stall time.Duration) error {
	s.EndSockets()
	s.mu.Lock()
	conns := slices.SortedFunc(maps.Values(s.conns), byAge)
	s.mu.Unlock()
	conns = slices.DeleteFunc(conns, (*tcpConn).ended)
	for _, c := range conns {
		_ = c.closeWrite()   // fails only if the connection has ended
		if c.broken.Load() { // The peer or the local address is gone, so nothing more can be delivered.
			c.ep.Abort()
		}
	}
	s.awaitDelivery(ctx, stall, conns)
	// Note the connections with undelivered data before the resets below change their state.
	lost := slices.DeleteFunc(slices.Clone(conns), func(c *tcpConn) bool { return !c.undelivered() })
	isOpen := func(c *tcpConn) bool { return !c.ended() }
	s.poll(finTimeout, func() bool { return ctx.Err() != nil || !slices.ContainsFunc(conns, isOpen) })
	for _, ep := range s.stack.RegisteredEndpoints() {
		if t, ok := ep.(*tcp.Endpoint); ok && t.EndpointState() != tcp.StateTimeWait {
			t.Abort()
		}
	}
	s.poll(flushTimeout, s.link.flushed)
	switch len(lost) {
	case 0:
		return nil
	case 1:
		return fmt.Errorf("connection to %v: %w", lost[0].remote, ErrUndelivered)
	}
	return fmt.Errorf("%d connections, one of them to %v: %w", len(lost), lost[0].remote, ErrUndelivered)
}

// awaitDelivery waits until no connection is sending, ctx ends, or none has made progress for the time stall.
//
// gVisor does not report how much is acknowledged, and a received segment is no proof of progress. But an
// acknowledgement of new data changes the round-trip estimate, or opens the congestion window (handleRcvdSegment in
// pkg/tcpip/transport/tcp/snd.go).
func (s *Stack) awaitDelivery(ctx context.Context, stall time.Duration, conns []*tcpConn) {
	over := func() bool {
		return ctx.Err() != nil || isDone(s.closed) || !slices.ContainsFunc(conns, (*tcpConn).sending)
	}
	last := make([]tcpip.TCPInfoOption, len(conns))
	lastProgress := time.Now()
	for !over() && time.Since(lastProgress) < stall {
		for i, c := range conns {
			var info tcpip.TCPInfoOption
			if c.sending() && c.ep.GetSockOpt(&info) == nil {
				if info.RTT != last[i].RTT || info.RTTVar != last[i].RTTVar || info.SndCwnd > last[i].SndCwnd {
					lastProgress = time.Now()
				}
				last[i] = info
			}
		}
		s.poll(progressPause, over)
	}
}

// undelivered reports whether a connection whose sending half is closed has data that the peer has neither
// acknowledged nor refused.
func (c *tcpConn) undelivered() bool {
	// backlog says that data was not yet acknowledged when the sending half was closed.
	if !c.backlog.Load() || c.state() != tcp.StateError {
		return c.sending()
	}
	// The connection has failed with data left. After a timeout, the data is undelivered. A reset counts as a refusal,
	// unless the peer has lost the connection's state because it restarted or was removed.
	_, timedOut := c.ep.LastError().(*tcpip.ErrTimeout)
	return timedOut || c.peerLostState.Load()
}

// poll waits until done reports true, the timeout has passed or the device is closed.
func (s *Stack) poll(timeout time.Duration, done func() bool) {
	for end := time.Now().Add(timeout); !done() && time.Now().Before(end); {
		select {
		case <-time.After(pollPause):
		case <-s.closed:
			return
		}
	}
}
