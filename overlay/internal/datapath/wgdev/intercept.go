package wgdev

import (
	"errors"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/tun"
)

// Interceptor takes outgoing packets from a Device before encryption and reinjects them later, for
// network impairment. After encryption destinations could not be told apart, and the peer would drop
// duplicates.
type Interceptor interface {
	// Divert sets the destinations to intercept; packets to others may be shown too.
	Divert([]netip.Prefix) error
	// Send reinjects copies of packets. Only one goroutine may call it.
	Send(packets [][]byte)
	Close() error
}

// takeFunc reports true for a packet that must not be sent now. It does not keep the slice.
type takeFunc = func(packet []byte) bool

// Intercept opens the single Interceptor of a device. take must not block.
func Intercept(d Device, take func(packet []byte) bool) (Interceptor, error) {
	switch d := d.(type) {
	case *userspace:
		d.driver.divert(&take)
		return driverInterceptor{d.driver, d.driver.sender()}, nil
	case interface {
		intercept(takeFunc) (Interceptor, error)
	}: // the kernel's, on Linux
		return d.intercept(take)
	}
	return nil, errors.New("this gateway forwards no packets")
}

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

// interceptTUN wraps the interface of wireguard-go, which sends only what it reads itself. While an
// Interceptor is open, Read waits for reinjected packets and for the interface together.
type interceptTUN struct {
	tun.Device
	take   atomic.Pointer[takeFunc]
	back   chan [][]byte
	closed chan struct{}

	// Used by the reader only.
	rest  [][]byte   // reinjected, and did not fit into the last batch
	ahead chan error // not nil while the interface is read into the fields below
	bufs  [][]byte
	sizes []int
	n     int
}

func newInterceptTUN(t tun.Device) *interceptTUN {
	return &interceptTUN{Device: t, back: make(chan [][]byte), closed: make(chan struct{})}
}

// Close is called once, by wireguard-go.
func (j *interceptTUN) Close() error {
	close(j.closed)
	return j.Device.Close()
}

// send is called only after Read has seen take, so that the reader listens.
func (j *interceptTUN) send(packets [][]byte) {
	copies := make([][]byte, len(packets))
	for i, b := range packets {
		copies[i] = slices.Clone(b)
	}
	select {
	case j.back <- copies:
	case <-j.closed:
	}
}

// Read sets the size of an intercepted packet to zero, which wireguard-go skips (RoutineReadFromTUN).
func (j *interceptTUN) Read(bufs [][]byte, sizes []int, offset int) (n int, err error) {
	switch {
	case len(j.rest) > 0:
		return j.readReinjected(bufs, sizes, offset), nil
	case j.ahead == nil && j.take.Load() == nil:
		n, err = j.Device.Read(bufs, sizes, offset)
	default:
		select {
		case <-j.closed:
			return 0, os.ErrClosed
		case j.rest = <-j.back:
			return j.readReinjected(bufs, sizes, offset), nil
		case err = <-j.readAhead(bufs, offset):
			for j.ahead = nil; n < j.n; n++ {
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

func (j *interceptTUN) readAhead(like [][]byte, offset int) <-chan error {
	if j.ahead != nil {
		return j.ahead
	}
	for _, b := range like[len(j.bufs):] {
		j.bufs, j.sizes = append(j.bufs, make([]byte, len(b))), append(j.sizes, 0)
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
