package stream

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// silentFor is how long a connection may send without any answer while one of our
// streams is open, and at least silentTrips round trips: quic-go repeats a packet
// three times meanwhile. By itself it would wait for the whole idle time-out.
const (
	silentFor   = 1500 * time.Millisecond
	silentTrips = 4
	listenEvery = 250 * time.Millisecond
)

// listenTo is dead peer detection while there are streams: it ends the connection when the peer falls
// silent, so that waiting streams fail and the next one dials again.
func (t *Transport) listenTo(c *conn) {
	if c.heeded.CompareAndSwap(false, true) && !t.goTracked(func() { t.awaitSilence(c) }) {
		c.heeded.Store(false)
	}
}

func (t *Transport) awaitSilence(c *conn) {
	heard := c.q.ConnectionStats()
	owed := uint64(1) // the acknowledgement of what just came, which gets no reply
	// Silence is counted in checks and not by the clock: after a long pause, the first unanswered packet may have just left.
	var silent time.Duration
	for began := time.Now(); ; {
		pause := listenEvery
		if owed == 0 && time.Since(began) > silentFor && c.q.ConnectionStats().PacketsSent == heard.PacketsSent {
			pause = loop.Coarse(time.Second) // an idle stream, such as the long poll of a leaf
		}
		select {
		case <-time.After(pause):
		case <-c.q.Context().Done():
			return
		case <-t.done:
			return
		}
		now := c.q.ConnectionStats()
		switch silent += listenEvery; {
		case now.PacketsReceived != heard.PacketsReceived:
			heard, silent, owed = now, 0, 1
		case now.PacketsSent <= heard.PacketsSent+owed:
			heard, silent, owed = now, 0, 0
		case silent >= max(silentFor, silentTrips*now.SmoothedRTT):
			t.count.add(silenced)
			t.drop(c.q, codeClosed, "no answer")
			return
		}
		if c.streams.Load() > 0 {
			continue
		}
		c.heeded.Store(false)
		if c.streams.Load() == 0 || !c.heeded.CompareAndSwap(false, true) {
			return // else a stream was opened just now and needs watching
		}
	}
}
