package wgdev

import (
	"errors"
	"os"
	"sync"

	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
)

// guardedTUN wraps the tun.Device of a driver, and hides a failure of the interface from the driver. After a read error,
// wireguard-go would close itself while it is still in use. So Read signals the failure to the Device instead, and blocks
// until the Device closes the driver.
type guardedTUN struct {
	tun.Device
	read     egress.ReadFunc // Device.Read, or the wrapper around it that PlainConfig.Shape returns
	failed   chan struct{}   // closed when the interface has failed
	cause    error           // the read error; valid once failed is closed
	closed   chan struct{}   // closed by Close
	started  chan struct{}   // closed when packets may be read; nil: at once
	closeErr error           // the result of Close, which the drivers do not pass on
	failOnce sync.Once
}

func newGuardedTUN(t tun.Device) *guardedTUN {
	return &guardedTUN{Device: t, read: t.Read, failed: make(chan struct{}), closed: make(chan struct{})}
}

// AwaitStart returns when packets may be read, or the device is closed. A driver that reads the file itself calls it first.
func (g *guardedTUN) AwaitStart() {
	if g.started == nil {
		return
	}
	select {
	case <-g.started:
	case <-g.closed:
	}
}

// Read is called by one goroutine of wireguard-go.
func (g *guardedTUN) Read(bufs [][]byte, sizes []int, offset int) (int, error) {
	g.AwaitStart()
	n, err := g.read(bufs, sizes, offset)
	if err == nil || errors.Is(err, tun.ErrTooManySegments) {
		return n, err
	}
	g.failOnce.Do(func() {
		select {
		case <-g.closed: // Close has caused the error, so the interface has not failed.
		default:
			g.cause = err
			close(g.failed)
		}
	})
	<-g.closed
	return 0, os.ErrClosed
}

// Close is called once, by wireguard-go.
func (g *guardedTUN) Close() error {
	close(g.closed)
	g.closeErr = g.Device.Close()
	return g.closeErr
}
