// Package memtun is a TUN interface in memory, for simulations and tests.
package memtun

import (
	"os"
	"sync"

	"golang.zx2c4.com/wireguard/tun"
)

// defaultMTU is that of wg-quick.
const defaultMTU = 1420

// tunQueue is how many packets wait for the device: what a TUN interface of
// Linux holds (TUN_READQ_SIZE in drivers/net/tun.c).
const tunQueue = 500

// TUN is a tun.Device in memory: the host of a gateway in a simulation. Its
// channels belong to the testing/synctest bubble that it is made in. Safe for
// concurrent use.
type TUN struct {
	mtu     int
	deliver func(packet []byte)
	queue   chan []byte
	closed  chan struct{}
	events  chan tun.Event // never used, closed with the TUN
	once    sync.Once
}

// New returns an interface with an MTU in bytes; zero means 1420.
//
// deliver gets every packet that came from a peer; if deliver is nil, those packets are dropped. Several goroutines of the
// device call deliver at a time. It must not block for long and must not keep the packet. It may call Inject.
func New(mtu int, deliver func(packet []byte)) *TUN {
	if mtu == 0 {
		mtu = defaultMTU
	}
	return &TUN{
		mtu:     mtu,
		deliver: deliver,
		queue:   make(chan []byte, tunQueue),
		closed:  make(chan struct{}),
		events:  make(chan tun.Event),
	}
}

// Inject gives the device an IP packet to send, as the host would. It copies
// the packet and does not wait. It reports false for a packet that is dropped:
// it is larger than the MTU, too many wait already, or the TUN is closed.
func (t *TUN) Inject(packet []byte) bool {
	if len(packet) > t.mtu {
		return false
	}
	select {
	case <-t.closed:
		return false
	default:
	}
	select {
	case t.queue <- append([]byte(nil), packet...):
		return true
	default:
		return false
	}
}

// Read implements tun.Device.
func (t *TUN) Read(bufs [][]byte, sizes []int, offset int) (int, error) {
	select {
	case <-t.closed:
		return 0, os.ErrClosed
	case packet := <-t.queue:
		sizes[0] = copy(bufs[0][offset:], packet)
		return 1, nil
	}
}

// Write implements tun.Device.
func (t *TUN) Write(bufs [][]byte, offset int) (int, error) {
	select {
	case <-t.closed:
		return 0, os.ErrClosed
	default:
	}
	if t.deliver != nil {
		for _, b := range bufs {
			t.deliver(b[offset:])
		}
	}
	return len(bufs), nil
}

// Close implements tun.Device. It may be called again.
func (t *TUN) Close() error {
	t.once.Do(func() {
		close(t.closed)
		close(t.events)
	})
	return nil
}

// File implements tun.Device: there is none.
func (*TUN) File() *os.File { return nil }

// MTU implements tun.Device.
func (t *TUN) MTU() (int, error) { return t.mtu, nil }

// Name implements tun.Device.
func (*TUN) Name() (string, error) { return "memory", nil }

// Events implements tun.Device: there are none.
func (t *TUN) Events() <-chan tun.Event { return t.events }

// BatchSize implements tun.Device. A batch size of 1 keeps the buffers of the device small.
func (*TUN) BatchSize() int { return 1 }
