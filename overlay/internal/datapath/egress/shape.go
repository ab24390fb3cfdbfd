package egress

import (
	"bytes"
	"errors"
	"hash/maphash"
	"time"

	"golang.zx2c4.com/wireguard/tun"
)

// ReadFunc reads IP packets, as tun.Device.Read does.
type ReadFunc = func(bufs [][]byte, sizes []int, offset int) (int, error)

// tunnelOverhead is about what WireGuard or OpenVPN, UDP, IP and Ethernet add to a packet.
const tunnelOverhead = 90

// Shape returns a ReadFunc that delivers the packets of read through an Outlet, so that the Sender's queueing and rate
// limit apply to them. Until the Sender first has a rate limit, the result calls read directly. Only one goroutine may
// call the result.
func (s *Sender) Shape(read ReadFunc) ReadFunc {
	var r *shapedReader
	return func(bufs [][]byte, sizes []int, offset int) (int, error) {
		if r == nil {
			if !s.limited.Load() {
				return read(bufs, sizes, offset)
			}
			r = &shapedReader{ready: make(chan []byte, maxSegments), failed: make(chan struct{})}
			go r.fill(s.NewOutlet(r), read, len(bufs), len(bufs[0]), offset) // ends with read
		}
		return r.read(bufs, sizes, offset)
	}
}

// shapedReader is the Sink of Shape. Packets go from fill through the Outlet to Write, and from there through ready to read.
type shapedReader struct {
	ready  chan []byte   // the packets that have left the Outlet
	failed chan struct{} // closed when fill has ended
	err    error         // valid once failed is closed
}

// fill passes the packets of read to the Outlet until read fails. It reads into count buffers of size bytes each.
func (r *shapedReader) fill(o *Outlet, read ReadFunc, count, size, offset int) {
	defer close(r.failed)
	bufs := make([][]byte, count)
	sizes := make([]int, count)
	seed := maphash.MakeSeed()
	for i := range bufs {
		bufs[i] = make([]byte, size)
	}
	for r.err == nil || errors.Is(r.err, tun.ErrTooManySegments) {
		var n int
		n, r.err = read(bufs, sizes, offset)
		for i := range n {
			packet := bufs[i][offset:][:sizes[i]]
			o.Send([][]byte{packet}, FlowHash(seed, packet), 0) // TOS 0 is not ECN-capable, so the AQM drops instead of marking
		}
	}
}

// read waits for the first packet, and adds as many further packets as are ready and fit into bufs.
func (r *shapedReader) read(bufs [][]byte, sizes []int, offset int) (n int, _ error) {
	for ; n < len(bufs) && (n == 0 || len(r.ready) > 0); n++ {
		select {
		case packet := <-r.ready:
			sizes[n] = copy(bufs[n][offset:], packet)
		case <-r.failed:
			return n, r.err
		}
	}
	return n, nil
}

// Write implements Sink. It takes packets until ready is full, and discards them once fill has ended.
func (r *shapedReader) Write(packets [][]byte, _ byte) int {
	for i, packet := range packets {
		select {
		case r.ready <- bytes.Clone(packet):
		case <-r.failed: // the tunnel is closed
		default:
			return i
		}
	}
	return len(packets)
}

func (*shapedReader) Wait()         { time.Sleep(time.Millisecond) }
func (*shapedReader) Overhead() int { return tunnelOverhead }
