package stream

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// A test cannot stop the timers of quic-go as a pause does, so this one dates the latest packet back.
func TestConnectionsEndBeforeTheFirstPacketAfterAPause(t *testing.T) {
	for gap, wantClosed := range map[time.Duration]bool{idleTimeout / 2: false, 13 * 24 * time.Hour: true} {
		synctest.Test(t, func(t *testing.T) {
			n := newMemnet(10 * time.Millisecond)
			a := start(t, newKey(t), n.listen("192.0.2.1:7000"), nil)
			b := start(t, newKey(t), n.listen("192.0.2.2:7000"), nil)
			a.knows(b)
			if _, err := a.Introduce(t.Context(), via.Direct(b.addr)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			synctest.Wait()
			old := a.current(b.id).quicConn
			received := old.ConnectionStats().PacketsReceived
			a.quic.Conn.(*idleCloser).last = time.Now().Add(-gap)

			_, _ = b.ask(t.Context(), a.id, []byte("x")) // fails if the connection is closed
			time.Sleep(time.Second)
			closed, reached := old.Context().Err() != nil, old.ConnectionStats().PacketsReceived > received
			if closed != wantClosed || reached == wantClosed {
				t.Errorf("after %v: closed %v, got packets %v; want %v, %v", gap, closed, reached, wantClosed, !wantClosed)
			}
			if _, err := a.ask(t.Context(), b.id, []byte("x")); err != nil {
				t.Errorf("stream after %v: %v", gap, err)
			}
		})
	}
}
