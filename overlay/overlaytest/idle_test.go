//go:build crowd

package overlaytest

import (
	"flag"
	"testing"
	"testing/synctest"
	"time"
)

var (
	gateways = flag.Int("gateways", 400, "of the large mesh")
	hidden   = flag.Int("hidden", 0, "of them are behind NATs that forget after 30 s")
)

// Paths rest for longer than NATs remember, and than it may take until a crash is known.
// The world sees to it that none is taken for dead meanwhile.
func TestLargeMeshIsQuietAndStillAlert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const window, ipv4AndUDP = time.Minute, 28
		n := *gateways
		w := NewWorld(t, WorldOptions{Gateways: n, Hidden: *hidden, NAT: NATOptions{Timeout: 30 * time.Second}, Network: wide})
		defer w.Close()
		w.StartAll()
		t.Logf("%d gateways agree after %v", n, w.MustConverge(2*time.Minute))
		time.Sleep(time.Minute) // virtual
		before := w.Network().Stats()
		time.Sleep(window) // virtual
		after, share := w.Network().Stats(), float64(n)*window.Seconds()
		bytes, packets := float64(after.Bytes-before.Bytes)/share, float64(after.Packets-before.Packets)/share
		t.Logf("each sends %.0f B/s in %.1f datagrams, %.0f B/s with their headers", bytes, packets, bytes+packets*ipv4AndUDP)
		if n >= 400 && bytes > 1000 {
			t.Error("that is more than 1 kB/s")
		}
		for i := 1; i < n; i += 10 {
			w.Gateway(i).Crash()
		}
		crashed := time.Now()
		for err := w.Aware(); err != nil; err = w.Aware() {
			if time.Since(crashed) > 15*time.Second {
				t.Fatal(err)
			}
			time.Sleep(250 * time.Millisecond) // virtual
		}
		t.Logf("a tenth crashed, and all know after %v", time.Since(crashed))
	})
}
