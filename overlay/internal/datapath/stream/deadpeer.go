package stream

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// A peer counts as dead if packets stay unanswered for silentFor, and for at least silentTrips round trips. quic-go
	// retransmits a packet three times meanwhile. By itself, quic-go would wait for the whole idle timeout.
	silentFor   = 1500 * time.Millisecond
	silentTrips = 4
	// checkInterval is the time between two checks of a connection's packet counters.
	checkInterval = 250 * time.Millisecond
)

// watchPeer starts dead peer detection for a connection, unless the detection is running. It is called when this
// gateway opens a stream.
func (t *Transport) watchPeer(c *conn) {
	if !c.watched.CompareAndSwap(false, true) {
		return
	}
	if !t.goTracked(func() { t.detectDeadPeer(c) }) {
		c.watched.Store(false)
	}
}

// detectDeadPeer closes the connection if packets are sent and none are received, so that waiting streams fail and the
// next stream dials again. It runs for as long as the connection has streams.
//
// It polls the packet counters of the connection. Not every sent packet gets a reply: an acknowledgement gets none. So
// after packets were received, one sent packet may stay unanswered. Any further sent packet starts the silence.
func (t *Transport) detectDeadPeer(c *conn) {
	baseline := c.quicConn.ConnectionStats() // the counters at the last check at which no reply was outstanding
	// ackAllowance is how many packets since baseline need no reply. After a received packet, that is its acknowledgement.
	ackAllowance := uint64(1)
	// Silence is counted in checks and not by the clock: after a long pause, the first unanswered packet may have just left.
	var silent time.Duration
	began := time.Now()
	for {
		pause := checkInterval
		// A stream that has been open for a while and has sent nothing since the last check is idle, such as a long poll.
		// It is checked about once a second, which saves wake-ups.
		if ackAllowance == 0 && time.Since(began) > silentFor && c.quicConn.ConnectionStats().PacketsSent == baseline.PacketsSent {
			pause = loop.Coarse(time.Second)
		}
		select {
		case <-time.After(pause):
		case <-c.quicConn.Context().Done():
			return
		case <-t.done:
			return
		}
		stats := c.quicConn.ConnectionStats()
		silent += checkInterval
		switch {
		case stats.PacketsReceived != baseline.PacketsReceived: // The peer is alive.
			baseline = stats
			silent = 0
			ackAllowance = 1
		case stats.PacketsSent <= baseline.PacketsSent+ackAllowance: // No packet waits for a reply.
			baseline = stats
			silent = 0
			ackAllowance = 0
		case silent >= silentFor && silent >= silentTrips*t.roundTrip(c):
			t.count.add(silenced)
			t.drop(c.quicConn, codeClosed, "no answer")
			return
		}
		if c.streams.Load() > 0 {
			continue
		}
		c.watched.Store(false)
		// A stream that was opened just before the Store has started no detection, so this goroutine must go on.
		if c.streams.Load() == 0 {
			return
		}
		if !c.watched.CompareAndSwap(false, true) { // watchPeer has started another goroutine.
			return
		}
	}
}
