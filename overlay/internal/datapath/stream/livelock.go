package stream

import (
	"context"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// quic-go v0.67.0 cannot follow an RTT that has grown far beyond its probe timeout, as behind a full uplink. It takes no
// RTT sample from a packet that it has retransmitted, and any acknowledgement resets its backoff (sentPacketHandler).
// Both ends then retransmit for ever, and keep the queue full. If one end is silent for a few round trips, the backoff of
// both ends exceeds the RTT, and the next packet gives a sample.

const (
	// A search for such connections follows every searchEvery packets, so that an idle gateway does not wake up for it.
	searchEvery = 16
	searchPause = 500 * time.Millisecond
	// A connection is muted if it has sent packets without a sample for suspectTrips round trips, and more than
	// suspectPackets in all. A receiver asks for a sample with every 20th acknowledgement.
	suspectTrips   = 2
	suspectPackets = 24
	// busyTrips replaces suspectTrips while the connection has streams, because the retransmissions do deliver their data.
	busyTrips = 8
	// mutedTrips is for how many round trips a connection is muted. Acknowledgements still arrive during the first.
	mutedTrips = 3
)

// muteList has the addresses to which no packet of an established connection is sent. Safe for concurrent use.
type muteList struct {
	mu    sync.Mutex
	until map[netip.AddrPort]time.Time
}

func (m *muteList) add(to netip.AddrPort, d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.until == nil {
		m.until = make(map[netip.AddrPort]time.Time)
	}
	maps.DeleteFunc(m.until, func(_ netip.AddrPort, end time.Time) bool { return time.Until(end) <= 0 })
	m.until[to] = time.Now().Add(d)
}

func (m *muteList) remove(to netip.AddrPort) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.until, to)
}

// left returns for how long an address is still muted, or 0.
func (m *muteList) left(to netip.AddrPort) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if end, ok := m.until[to]; ok {
		return max(0, time.Until(end))
	}
	return 0
}

// unsampled is what a connection has sent since its last RTT sample.
type unsampled struct {
	sample time.Duration
	sent   uint64    // the connection's counter at the time since
	since  time.Time // when a search first saw the connection send after the sample
	busy   time.Time // when a search last saw a stream
}

// endLivelocks mutes the connections that retransmit for ever, until ctx ends.
func (t *Transport) endLivelocks(ctx context.Context) {
	for t.filter.hasSent.Wait(ctx) {
		t.mu.Lock()
		var all []*conn
		for _, p := range t.peers {
			all = append(all, p.current)
		}
		t.mu.Unlock()
		for _, c := range all {
			t.muteIfLivelocked(c)
		}
		loop.Sleep(ctx, searchPause)
	}
}

func (t *Transport) muteIfLivelocked(c *conn) {
	stats, u, to := c.quicConn.ConnectionStats(), &c.unsampled, addrPort(c.quicConn.RemoteAddr())
	if c.streams.Load() > 0 {
		u.busy = time.Now()
	}
	switch {
	case stats.LatestRTT != u.sample || t.filter.muted.left(to) > 0:
		*u = unsampled{sample: stats.LatestRTT, sent: stats.PacketsSent}
	case stats.PacketsSent == u.sent:
		u.since = time.Time{}
	case u.since.IsZero():
		u.since, u.sent = time.Now(), stats.PacketsSent
	case stats.PacketsSent-u.sent > suspectPackets:
		rtt := t.roundTrip(c)
		patience := suspectTrips * rtt
		if time.Since(u.busy) < rtt {
			patience = busyTrips * rtt
		}
		if rtt > 2*stats.SmoothedRTT && time.Since(u.since) >= patience {
			t.count.add(muted)
			t.filter.muted.add(to, mutedTrips*rtt)
		}
	}
}

// roundTrip returns how long an answer on a connection may take. The connection's own estimate may be far too low.
func (t *Transport) roundTrip(c *conn) time.Duration {
	rtt := c.quicConn.ConnectionStats().SmoothedRTT
	if t.cfg.RTT != nil {
		rtt = max(rtt, t.cfg.RTT(c.peer))
	}
	return rtt
}
