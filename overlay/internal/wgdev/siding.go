package wgdev

import (
	"errors"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/tun"
)

// Siding takes packets out of a Device before they are sealed, and puts them back later.
// Behind the cipher there would be no prefixes to tell apart, and the peer would drop duplicates.
type Siding interface {
	// Divert says to which destinations packets are wanted; others may be shown too.
	Divert([]netip.Prefix) error
	// Send sends copies of packets. It is for one goroutine.
	Send(packets [][]byte)
	Close() error
}

// taker reports true for a packet that is not to be sent now. It does not keep it.
type taker = func(packet []byte) bool

// OpenSiding opens the one that a device can have. take must not block.
func OpenSiding(d Device, take func(packet []byte) bool) (Siding, error) {
	switch d := d.(type) {
	case *userspace:
		if full, ok := d.driver.(fullDriver); ok {
			full.divert(&take)
			return inProcess{full, full.sender()}, nil
		}
	case interface{ siding(taker) (Siding, error) }: // the kernel's, on Linux
		return d.siding(take)
	}
	return nil, errors.New("this gateway forwards no packets")
}

type inProcess struct {
	driver fullDriver
	send   func([][]byte)
}

func (inProcess) Divert([]netip.Prefix) error { return nil }
func (s inProcess) Send(packets [][]byte)     { s.send(packets) }
func (s inProcess) Close() error {
	s.driver.divert(nil)
	return nil
}

// junction is the interface of wireguard-go, which sends only what it reads itself. While
// packets may come back, it waits for those and for the interface together.
type junction struct {
	tun.Device
	take   atomic.Pointer[taker]
	back   chan [][]byte
	closed chan struct{}

	// Of the reader alone.
	rest  [][]byte   // came back, and did not fit
	ahead chan error // not nil while the interface is read into the fields below
	bufs  [][]byte
	sizes []int
	n     int
}

func newJunction(t tun.Device) *junction {
	return &junction{Device: t, back: make(chan [][]byte), closed: make(chan struct{})}
}

// Close is called once, by wireguard-go.
func (j *junction) Close() error {
	close(j.closed)
	return j.Device.Close()
}

// send is called only after Read has seen take, so that the reader listens.
func (j *junction) send(packets [][]byte) {
	copies := make([][]byte, len(packets))
	for i, b := range packets {
		copies[i] = slices.Clone(b)
	}
	select {
	case j.back <- copies:
	case <-j.closed:
	}
}

// Read gives what is taken the size zero, which wireguard-go skips (RoutineReadFromTUN).
func (j *junction) Read(bufs [][]byte, sizes []int, offset int) (n int, err error) {
	switch {
	case len(j.rest) > 0:
		return j.cameBack(bufs, sizes, offset), nil
	case j.ahead == nil && j.take.Load() == nil:
		n, err = j.Device.Read(bufs, sizes, offset)
	default:
		select {
		case <-j.closed:
			return 0, os.ErrClosed
		case j.rest = <-j.back:
			return j.cameBack(bufs, sizes, offset), nil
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

func (j *junction) cameBack(bufs [][]byte, sizes []int, offset int) int {
	n := min(len(bufs), len(j.rest))
	for i, b := range j.rest[:n] {
		sizes[i] = copy(bufs[i][offset:], b)
	}
	j.rest = j.rest[n:]
	return n
}

func (j *junction) readAhead(like [][]byte, offset int) <-chan error {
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
