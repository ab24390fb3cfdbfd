package netstack

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
)

// How long Shutdown waits.
const (
	// deliverTimeout is for the acknowledgement of written data.
	deliverTimeout = 5 * time.Second
	// finTimeout is for peers to read to the end and close: some systems drop unread data at a reset.
	finTimeout = 250 * time.Millisecond
	// flushTimeout is for the device to send the last packets.
	flushTimeout = time.Second
	// pollPause is needed because gVisor has no event for an acknowledged FIN.
	pollPause = 2 * time.Millisecond
)

// ErrUndelivered says that a peer did not acknowledge data that was written to a connection.
var ErrUndelivered = errors.New("written data was not delivered")

// Shutdown closes all sockets and ends their connections, as the kernel does for a process that exits. It
// waits until the peers have acknowledged what was written, and else returns ErrUndelivered. A peer that
// resets its connection has refused the data, which is no error unless it restarted or was removed. Call it while the
// device still runs. Later calls return the same.
func (s *Stack) Shutdown() error {
	s.shutdown.Do(func() { s.undelivered = s.drain() })
	return s.undelivered
}

func (s *Stack) drain() error {
	s.endSockets()
	s.mu.Lock()
	conns := slices.Collect(maps.Values(s.conns))
	s.mu.Unlock()
	conns = slices.DeleteFunc(conns, (*tcpConn).ended)
	for _, c := range conns {
		_ = c.closeWrite() // fails only if the connection has ended
		if c.broken.Load() {
			c.ep.Abort()
		}
	}
	s.poll(deliverTimeout, func() bool { return !slices.ContainsFunc(conns, (*tcpConn).sending) })
	var lost []*tcpConn
	for _, c := range conns {
		if c.sending() || c.backlog.Load() && c.doubted.Load() && c.state() == tcp.StateError {
			lost = append(lost, c)
		}
	}
	s.poll(finTimeout, func() bool { return !slices.ContainsFunc(conns, func(c *tcpConn) bool { return !c.ended() }) })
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
