package wgdev

import (
	"errors"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/tun"
)

// Interceptor takes outgoing packets from a Device before encryption and reinjects them later. It serves network
// impairment: deliberate delay, loss or duplication, as with netem. That cannot be done after encryption, because the
// destinations could not be told apart, and the peer would drop duplicates as replays.
type Interceptor interface {
	// Divert sets the destinations to intercept. The take function may also see packets to other destinations.
	Divert([]netip.Prefix) error
	// Send reinjects copies of packets. Only one goroutine may call it.
	Send(packets [][]byte)
	Close() error
}

// takeFunc sees an outgoing packet, and reports true if the device must not send the packet. It must not keep the slice.
type takeFunc = func(packet []byte) bool

// Intercept opens the single Interceptor of a device. take sees each outgoing packet, and reports true if the device must
// not send the packet. take must not block.
func Intercept(d Device, take func(packet []byte) bool) (Interceptor, error) {
	switch d := d.(type) {
	case *userspace:
		d.driver.divert(&take)
		return driverInterceptor{d.driver, d.driver.sender()}, nil
	// This is the kernel's device. Its type exists only on Linux, so the case names its method instead.
	case interface {
		intercept(takeFunc) (Interceptor, error)
	}:
		return d.intercept(take)
	}
	return nil, errors.New("this gateway forwards no packets")
}

// driverInterceptor is the Interceptor of a userspace device. It sees all packets, so Divert has nothing to do.
type driverInterceptor struct {
	driver Driver
	send   func([][]byte)
}

func (driverInterceptor) Divert([]netip.Prefix) error { return nil }
func (s driverInterceptor) Send(packets [][]byte)     { s.send(packets) }
func (s driverInterceptor) Close() error {
	s.driver.divert(nil)
	return nil
}

// interceptTUN wraps the interface of wireguard-go, which sends only what it reads itself. Reinjected packets must
// therefore come out of Read. While an Interceptor is open, a goroutine reads the interface in the background, so that
// Read can wait for reinjected packets and for the interface together.
type interceptTUN struct {
	tun.Device
	take       atomic.Pointer[takeFunc] // nil without an Interceptor
	reinjected chan [][]byte            // the packets on their way from send to Read
	closed     chan struct{}

	// Used by the reader only.
	rest  [][]byte   // reinjected packets that did not fit into the last batch
	ahead chan error // receives the result of the background read into the fields below; nil if there is no such read
	bufs  [][]byte
	sizes []int
	n     int // the number of packets in bufs
}

func newInterceptTUN(t tun.Device) *interceptTUN {
	return &interceptTUN{Device: t, reinjected: make(chan [][]byte), closed: make(chan struct{})}
}

// Close is called once, by wireguard-go.
func (j *interceptTUN) Close() error {
	close(j.closed)
	return j.Device.Close()
}

// send hands copies of packets to Read. It is called only after Read has seen take, so Read is waiting for them.
func (j *interceptTUN) send(packets [][]byte) {
	copies := make([][]byte, len(packets))
	for i, b := range packets {
		copies[i] = slices.Clone(b)
	}
	select {
	case j.reinjected <- copies:
	case <-j.closed:
	}
}

// Read returns reinjected packets, or packets from the interface. It sets the size of an intercepted packet to zero, so
// that wireguard-go skips the packet (RoutineReadFromTUN).
func (j *interceptTUN) Read(bufs [][]byte, sizes []int, offset int) (n int, err error) {
	switch {
	case len(j.rest) > 0:
		return j.readReinjected(bufs, sizes, offset), nil
	case j.ahead == nil && j.take.Load() == nil: // There is no Interceptor, and no background read is left.
		n, err = j.Device.Read(bufs, sizes, offset)
	default:
		select {
		case <-j.closed:
			return 0, os.ErrClosed
		case j.rest = <-j.reinjected:
			return j.readReinjected(bufs, sizes, offset), nil
		case err = <-j.readAhead(bufs, offset): // The background read has ended, so copy its packets to the caller.
			j.ahead = nil
			for ; n < j.n; n++ {
				sizes[n] = copy(bufs[n][offset:], j.bufs[n][offset:offset+j.sizes[n]])
			}
		}
	}
	if take := j.take.Load(); take != nil {
		for i := range n {
			if (*take)(bufs[i][offset : offset+sizes[i]]) {
				sizes[i] = 0
			}
		}
	}
	return n, err
}

func (j *interceptTUN) readReinjected(bufs [][]byte, sizes []int, offset int) int {
	n := min(len(bufs), len(j.rest))
	for i, b := range j.rest[:n] {
		sizes[i] = copy(bufs[i][offset:], b)
	}
	j.rest = j.rest[n:]
	return n
}

// readAhead starts a background read of the interface, unless one is running, and returns the channel for its result.
// The read uses buffers of its own, with the sizes of those in like.
func (j *interceptTUN) readAhead(like [][]byte, offset int) <-chan error {
	if j.ahead != nil {
		return j.ahead
	}
	for _, b := range like[len(j.bufs):] {
		j.bufs = append(j.bufs, make([]byte, len(b)))
		j.sizes = append(j.sizes, 0)
	}
	done := make(chan error, 1)
	go func() { // ends with a packet, or with the interface
		var err error
		j.n, err = j.Device.Read(j.bufs, j.sizes, offset)
		done <- err
	}()
	j.ahead = done
	return done
}
