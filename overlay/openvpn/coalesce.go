package openvpn

import (
	"runtime"
	"time"
)

// coalescer works like the adaptive interrupt coalescing of a network card. OpenVPN clients send one datagram for each system
// call, and a reader that keeps up would wake, and write to the device, for each datagram. Under load the reader therefore
// pauses after a short batch. The zero value is ready.
type coalescer struct {
	packets int       // the packets of the current batch
	bytes   int       // the bytes received since start
	start   time.Time // when the current measuring window began
	loaded  bool      // the rate in the last window was high enough for pauses
}

const (
	coalescePause  = 250 * time.Microsecond
	coalesceWindow = 10 * time.Millisecond // longer than the gaps between the bursts of a client
	coalesceBytes  = 187_500               // the bytes in one window from which the reader pauses: 150 Mbit/s
	fullBatch      = 16                    // one read of package udp
)

func (c *coalescer) add(size int) {
	c.packets++
	c.bytes += size
}

// endBatch reports whether the reader should pause. The reader pauses if the rate in the last measuring window was high,
// and the batch was not full. After a full batch, more datagrams are probably waiting already.
func (c *coalescer) endBatch(now time.Time) bool {
	if elapsed := now.Sub(c.start); elapsed >= coalesceWindow {
		// The bytes would take at least the elapsed time at the threshold rate, so they have arrived at that rate or faster.
		highRate := time.Duration(c.bytes)*coalesceWindow/coalesceBytes >= elapsed
		// The pause blocks one CPU, so the other goroutines need a second CPU.
		c.loaded = highRate && runtime.GOMAXPROCS(0) > 1
		c.start = now
		c.bytes = 0
	}
	short := c.packets < fullBatch
	c.packets = 0
	return c.loaded && short
}

// coalescingReceiver is a receiver whose goroutine pauses after a batch if the coalescer asks for a pause.
type coalescingReceiver struct {
	receiver
	coalescer coalescer
}

func (r *coalescingReceiver) packet(from path, p []byte) {
	r.coalescer.add(len(p))
	r.receiver.packet(from, p)
}

func (r *coalescingReceiver) flush() {
	r.receiver.flush()
	if r.coalescer.endBatch(time.Now()) {
		pauseThread(coalescePause)
	}
}
