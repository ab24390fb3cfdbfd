package stream

import (
	"errors"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/quic-go/quic-go"
)

// quic-go v0.65.0 handles received packets before it checks the idle timeout (Conn.run). After a pause of
// the process or its VM, an acknowledgement therefore keeps an expired connection open, with the pause as an
// RTT sample. An RTT of hours rounds the bandwidth estimate down to 0, and pacer.TimeUntilSend divides by it.

var errPaused = errors.New("handshake was interrupted for longer than the idle timeout")

// idleCloser calls closeAll before it returns the first packet after a gap longer than the idle timeout.
// No connection has received anything during the gap, so all have expired. For one reader at a time.
type idleCloser struct {
	*packetFilter
	closeAll func()
	last     time.Time // when the latest packet arrived
}

// ReadFrom returns the next packet that the filter lets pass.
func (c *idleCloser) ReadFrom(b []byte) (int, net.Addr, error) {
	n, addr, err := c.packetFilter.ReadFrom(b)
	if err != nil {
		return n, addr, err
	}
	now := time.Now()
	if now.Sub(c.last) > idleTimeout {
		c.closeAll()
	}
	c.last = now
	return n, addr, nil
}

// closeIdle closes all connections whose handshake is complete, and waits until they have ended.
func (t *Transport) closeIdle() {
	t.mu.Lock()
	open := slices.Collect(maps.Keys(t.open))
	t.mu.Unlock()
	for _, q := range open {
		t.drop(q, codeClosed, "idle")
	}
}

// pausedInHandshake reports whether a new connection has measured a pause as its RTT. Such a connection must not carry
// data. closeIdle could not close it, because its handshake was not complete.
func pausedInHandshake(q *quic.Conn) bool { return q.ConnectionStats().SmoothedRTT > idleTimeout }
