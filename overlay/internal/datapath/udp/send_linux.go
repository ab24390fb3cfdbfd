package udp

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/nonblock"
)

const (
	// maxSegments is how many datagrams may be sent as one: UDP_MAX_SEGMENTS
	// of the kernel (include/linux/udp.h), 64 until Linux 6.9.
	maxSegments = 64
	// maxPayload is their total length: 65,535 bytes less the headers of Ethernet with two VLAN tags, IPv6 and UDP.
	// The kernel segments a longer frame in software (gso_features_check in net/core/dev.c, GSO_LEGACY_MAX_SIZE).
	maxPayload = 1<<16 - 1 - 22 - 40 - 8
)

// writer is the memory of one call of send.
type writer struct {
	name     unix.RawSockaddrInet6 // or its IPv4 relative
	messages [batchSize]mmsghdr
	count    [batchSize]int // datagrams of a message
	iovecs   [batchSize]unix.Iovec
	control  []byte // of all messages, controlSize each
	used     int    // messages
	sent     int    // of them
	errno    unix.Errno

	v6            bool
	tos           byte
	shared, whole func(fd uintptr) bool // made once: a function value is memory
	room          int                   // backlog of the shared socket at which it counts as full; 0: no limit
}

func newWriter() *writer {
	w := &writer{control: make([]byte, batchSize*controlSize)}
	w.shared, w.whole = w.writeShared, w.writeWhole
	return w
}

// send sends datagrams of one family. Data for which no send socket is free shares the socket of control
// datagrams, and leaves half of its buffer to them.
func (s *socket) send(bufs [][]byte, e *Endpoint, o Options) (Result, error) {
	w := s.writers.Get().(*writer)
	defer s.writers.Put(w)
	w.tos, w.room = o.TOS, 0
	if o.Class != Control {
		key := bufferKey{e.to, o.Flow}
		if b := s.buffers.acquire(key, true); b != nil {
			defer s.buffers.release(b)
			return s.sendBuffered(w, b, key, o.Class, bufs, e)
		}
		w.room = s.sendSize / 2
	}
	return s.sendBy(w, func() error { return s.raw.Write(w.shared) }, bufs, e)
}

// sendBuffered sends through the send socket of a destination.
func (s *socket) sendBuffered(w *writer, b *sendBuffer, key bufferKey, class Class, bufs [][]byte, e *Endpoint) (Result, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.before(key, class)
	r, err := s.sendBy(w, func() error { w.write(uintptr(b.fd)); return nil }, bufs, e)
	if b.limit.backlogged() {
		for _, d := range bufs[:r.Taken] {
			b.limit.sent += len(d)
		}
	}
	if r.Taken < len(bufs) {
		b.limit.full(time.Now())
	}
	return r, err
}

func (s *socket) waitWritable(e *Endpoint, flow uint64) { s.buffers.wait(bufferKey{e.to, flow}) }

// sendWhole sends a control datagram with fragmentation forbidden.
func (s *socket) sendWhole(b []byte, e *Endpoint) (Result, error) {
	w := s.writers.Get().(*writer)
	defer s.writers.Put(w)
	w.tos = 0
	return s.sendBy(w, func() error { return s.raw.Write(w.whole) }, [][]byte{b}, e)
}

// sendBy calls write for the messages of w until all datagrams are taken or the buffer is full.
func (s *socket) sendBy(w *writer, write func() error, bufs [][]byte, e *Endpoint) (r Result, err error) {
	defer clear(w.iovecs[:min(len(bufs), batchSize)]) // lets go of the datagrams
	w.v6 = s.v6
	w.address(e)
	first := e.options(s.longest)
	now := first
	for r.Taken < len(bufs) {
		w.fill(bufs[r.Taken:], &now)
		if err := write(); err != nil {
			return Result{Taken: len(bufs), Lost: r.Lost + len(bufs) - r.Taken}, err
		}
		for _, n := range w.count[:w.sent] {
			r.Taken += n
		}
		if w.errno == unix.EAGAIN {
			break
		}
		if w.errno == 0 {
			continue
		}
		n := w.count[w.sent] // the error is about this message: too long, refused by a firewall, no memory
		if now.after(w.errno, n > 1, len(bufs[r.Taken])) {
			continue
		}
		if err = w.errno; noRoute(w.errno) {
			n = len(bufs) - r.Taken
		}
		r.Taken, r.Lost = r.Taken+n, r.Lost+n
	}
	if r.Taken > r.Lost && now != first {
		e.learn(first, now)
	}
	return r, err
}

// address writes where the messages go.
func (w *writer) address(e *Endpoint) {
	port := networkOrder(e.to.Port())
	if !w.v6 {
		four := (*unix.RawSockaddrInet4)(unsafe.Pointer(&w.name))
		*four = unix.RawSockaddrInet4{Family: unix.AF_INET, Port: port, Addr: e.to.Addr().As4()}
		return
	}
	w.name = unix.RawSockaddrInet6{Family: unix.AF_INET6, Port: port, Addr: e.to.Addr().As16(), Scope_id: e.scope}
}

// fill makes messages of as many datagrams as there is room for. Those of equal
// length and a shorter one after them are one message, which the kernel cuts.
func (w *writer) fill(bufs [][]byte, how *sendOptions) {
	w.used, w.sent, w.errno = 0, 0, 0
	bufs = bufs[:min(len(bufs), batchSize)]
	for at := 0; at < len(bufs); w.used++ {
		n := run(bufs[at:], how.segment)
		w.count[w.used] = n
		h := &w.messages[w.used].hdr
		*h = unix.Msghdr{Name: (*byte)(unsafe.Pointer(&w.name)), Namelen: unix.SizeofSockaddrInet6, Iov: &w.iovecs[at]}
		if !w.v6 {
			h.Namelen = unix.SizeofSockaddrInet4
		}
		h.SetIovlen(gather(w.iovecs[at:], bufs[at:at+n]))
		control := appendSource(w.control[w.used*controlSize:][:0:controlSize], how.source)
		if n > 1 {
			control = appendSegment(control, len(bufs[at]))
		}
		if w.tos != 0 {
			control = appendTOS(control, w.tos, w.v6)
		}
		if len(control) > 0 {
			h.Control = &control[0]
			h.SetControllen(len(control))
		}
		at += n
	}
}

// gather describes datagrams to the kernel, and returns how many iovecs that took: one for those that
// lie back to back.
func gather(iovecs []unix.Iovec, bufs [][]byte) (n int) {
	var last []byte
	for _, b := range bufs {
		if len(b) > 0 && cap(last)-len(last) >= len(b) && &last[:len(last)+1][len(last)] == &b[0] {
			last = last[:len(last)+len(b)]
		} else {
			last = b
			iovecs[n].Base = unsafe.SliceData(b)
			n++
		}
		iovecs[n-1].SetLen(len(last))
	}
	return n
}

// run is how many of the datagrams, from the first on, may be sent as one.
func run(bufs [][]byte, segment int) int {
	size, total := len(bufs[0]), len(bufs[0])
	if size == 0 || size > segment {
		return 1
	}
	for n := 1; n < min(len(bufs), maxSegments); n++ {
		next := len(bufs[n])
		if total += next; next == 0 || next > size || total > maxPayload {
			return n
		}
		if next < size {
			return n + 1
		}
	}
	return min(len(bufs), maxSegments)
}

// write sends the messages that are left, up to the first that the kernel refuses or has no room for.
func (w *writer) write(fd uintptr) {
	for w.sent < w.used {
		n, errno := nonblock.Call(unix.SYS_SENDMMSG, fd, unsafe.Pointer(&w.messages[w.sent]), w.used-w.sent, unix.MSG_DONTWAIT)
		switch errno {
		case 0:
			w.sent += n
		case unix.EINTR, unix.ECONNREFUSED, unix.ECONNABORTED: // the latter two concern an earlier packet
		default:
			w.errno = errno
			return
		}
	}
}

// writeShared is write for the socket that the runtime polls. It reports true, so that the runtime does not wait.
func (w *writer) writeShared(fd uintptr) bool {
	if w.room > 0 && backlog(int(fd)) >= w.room {
		w.errno = unix.EAGAIN
		return true
	}
	w.write(fd)
	return true
}

// writeWhole is write with fragmentation forbidden. No other goroutine writes to the socket meanwhile:
// the runtime's poller calls one such function at a time.
func (w *writer) writeWhole(fd uintptr) bool {
	if err := allowFragments(fd, w.v6, false); err != nil {
		w.errno = unix.EOPNOTSUPP
		return true
	}
	w.write(fd)
	_ = allowFragments(fd, w.v6, true) // worked before
	return true
}
