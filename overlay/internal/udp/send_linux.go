package udp

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// maxSegments is how many datagrams may be sent as one: UDP_MAX_SEGMENTS
	// of the kernel (include/linux/udp.h), 64 until Linux 6.9.
	maxSegments = 64
	// maxPayload of them in bytes: 65,535 less the headers of IPv4, which
	// count there, and of UDP.
	maxPayload = 1<<16 - 1 - 20 - 8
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

	v6         bool
	all, whole func(fd uintptr) bool // made once: a function value is memory
}

func newWriter() *writer {
	w := &writer{control: make([]byte, batchSize*controlSize)}
	w.all, w.whole = w.write, w.writeWhole
	return w
}

// send sends datagrams of one family.
func (s *socket) send(bufs [][]byte, e *Endpoint) (sent int, err error) {
	w := s.writers.Get().(*writer)
	defer s.writers.Put(w)
	return s.sendBy(w, w.all, bufs, e)
}

// sendWhole sends a datagram with fragmentation forbidden.
func (s *socket) sendWhole(b []byte, e *Endpoint) error {
	w := s.writers.Get().(*writer)
	defer s.writers.Put(w)
	_, err := s.sendBy(w, w.whole, [][]byte{b}, e)
	return err
}

func (s *socket) sendBy(w *writer, write func(fd uintptr) bool, bufs [][]byte, e *Endpoint) (sent int, err error) {
	defer clear(w.iovecs[:min(len(bufs), batchSize)]) // lets go of the datagrams
	w.v6 = s.v6
	w.address(e)
	first := e.options(s.longest)
	now := first
	for len(bufs) > 0 {
		w.fill(bufs, &now)
		if err := s.raw.Write(write); err != nil {
			return sent, err
		}
		for _, n := range w.count[:w.sent] {
			sent += n
			bufs = bufs[n:]
		}
		if w.errno == 0 {
			continue
		}
		n := w.count[w.sent]
		if now.after(w.errno, n > 1, len(bufs[0])) {
			continue
		}
		if err = w.errno; noRoute(w.errno) {
			break
		}
		bufs = bufs[n:] // it is about this one: too long, refused by a firewall, no memory
	}
	if sent > 0 && now != first {
		e.learn(first, now)
	}
	return sent, err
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
		for i, b := range bufs[at : at+n] {
			w.iovecs[at+i].Base = unsafe.SliceData(b)
			w.iovecs[at+i].SetLen(len(b))
		}
		w.count[w.used] = n
		h := &w.messages[w.used].hdr
		*h = unix.Msghdr{Name: (*byte)(unsafe.Pointer(&w.name)), Namelen: unix.SizeofSockaddrInet6, Iov: &w.iovecs[at]}
		if !w.v6 {
			h.Namelen = unix.SizeofSockaddrInet4
		}
		h.SetIovlen(n)
		control := appendSource(w.control[w.used*controlSize:][:0:controlSize], how.source)
		if n > 1 {
			control = appendSegment(control, len(bufs[at]))
		}
		if len(control) > 0 {
			h.Control = &control[0]
			h.SetControllen(len(control))
		}
		at += n
	}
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

// write sends the messages that are left, up to the first that the kernel
// refuses; it reports false to be called again when there is room.
func (w *writer) write(fd uintptr) bool {
	for w.sent < w.used {
		n, _, errno := unix.Syscall6(unix.SYS_SENDMMSG, fd, uintptr(unsafe.Pointer(&w.messages[w.sent])), uintptr(w.used-w.sent), unix.MSG_DONTWAIT, 0, 0)
		switch errno {
		case 0:
			w.sent += int(n)
		case unix.EAGAIN:
			return false
		case unix.EINTR, unix.ECONNREFUSED, unix.ECONNABORTED: // the latter two concern an earlier packet
		default:
			w.errno = errno
			return true
		}
	}
	return true
}

// writeWhole is write with fragmentation forbidden. No other goroutine writes to the socket meanwhile:
// the runtime's poller calls one such function at a time.
func (w *writer) writeWhole(fd uintptr) bool {
	if err := allowFragments(fd, w.v6, false); err != nil {
		w.errno = unix.EOPNOTSUPP
		return true
	}
	done := w.write(fd)
	_ = allowFragments(fd, w.v6, true) // worked before
	return done
}
