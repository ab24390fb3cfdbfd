package udp

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/nonblock"
)

const (
	// maxSegments is the maximum number of datagrams in a GSO message. It is UDP_MAX_SEGMENTS of the kernel
	// (include/linux/udp.h), which was 64 until Linux 6.9.
	maxSegments = 64
	// maxPayload is the maximum total length of the datagrams in a GSO message. The kernel segments a longer frame in
	// software (gso_features_check in net/core/dev.c, GSO_LEGACY_MAX_SIZE).
	maxPayload = 1<<16 - 1 - ethernetHeader - ipv6Header - udpHeader

	ethernetHeader = 22 // with two VLAN tags
	ipv6Header     = 40
	udpHeader      = 8
)

// writer holds the arguments and results of sendmmsg during one call of send.
type writer struct {
	name     unix.RawSockaddrInet6 // the destination; holds a RawSockaddrInet4 for IPv4
	messages [batchSize]mmsghdr
	count    [batchSize]int // the number of datagrams in each message
	iovecs   [batchSize]unix.Iovec
	control  []byte // controlSize bytes for each message
	used     int    // the number of messages that are filled in
	sent     int    // the number of messages that the kernel has accepted
	errno    unix.Errno

	v6         bool
	tos        byte
	maxBacklog int // the backlog at which the shared socket counts as full; 0 means no limit

	// These are the methods writeShared and writeWhole, stored because each method value allocates.
	writeSharedFunc func(fd uintptr) bool
	writeWholeFunc  func(fd uintptr) bool
}

func newWriter() *writer {
	w := &writer{control: make([]byte, batchSize*controlSize)}
	w.writeSharedFunc = w.writeShared
	w.writeWholeFunc = w.writeWhole
	return w
}

// send sends datagrams of one family. Data leaves through the send socket of its destination and flow. Control datagrams
// leave through the receiving socket, which all destinations share. If no send socket is free, data uses the shared
// socket too. It may then fill only half of the buffer, so that control datagrams still find room.
func (s *socket) send(bufs [][]byte, e *Endpoint, o Options) (Result, error) {
	w := s.writers.Get().(*writer)
	defer s.writers.Put(w)
	w.tos = o.TOS
	w.maxBacklog = 0
	if o.Class != Control {
		key := bufferKey{e.to, o.Flow}
		if b := s.buffers.acquire(key, true); b != nil { // true: assign a free send socket if the key has none
			defer s.buffers.release(b)
			return s.sendBuffered(w, b, key, o.Class, bufs, e)
		}
		w.maxBacklog = s.sendSize / 2
	}
	return s.sendWith(w, func() error { return s.raw.Write(w.writeSharedFunc) }, bufs, e)
}

// sendBuffered sends through the send socket of a destination. It also measures how fast the interface drains that
// socket: b.limit derives the size of the buffer from the bytes that are accepted between two moments when it is full.
func (s *socket) sendBuffered(w *writer, b *sendBuffer, key bufferKey, class Class, bufs [][]byte, e *Endpoint) (Result, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.resize(key, class)
	write := func() error {
		w.write(uintptr(b.fd))
		return nil
	}
	r, err := s.sendWith(w, write, bufs, e)
	if b.limit.backlogged() {
		for _, d := range bufs[:r.Taken] {
			b.limit.sent += len(d)
		}
	}
	if r.Taken < len(bufs) {
		b.limit.onFull(time.Now())
	}
	return r, err
}

func (s *socket) waitWritable(e *Endpoint, flow uint64) { s.buffers.wait(bufferKey{e.to, flow}) }

// sendWhole sends a control datagram with fragmentation forbidden.
func (s *socket) sendWhole(b []byte, e *Endpoint) (Result, error) {
	w := s.writers.Get().(*writer)
	defer s.writers.Put(w)
	w.tos = 0
	return s.sendWith(w, func() error { return s.raw.Write(w.writeWholeFunc) }, [][]byte{b}, e)
}

// sendWith builds messages in w and calls write for them, until all datagrams are taken or the buffer is full. If the
// kernel refuses a message, sendWith retries without the option that may be the cause (see fallBack). If no option is
// left, the message is lost, and after a routing error so are all remaining datagrams.
func (s *socket) sendWith(w *writer, write func() error, bufs [][]byte, e *Endpoint) (r Result, err error) {
	defer clear(w.iovecs[:min(len(bufs), batchSize)]) // drops the references to the datagrams
	w.v6 = s.v6
	w.setDestination(e)
	initial := e.options(s.maxSegment) // the GSO size and the source address, unless the kernel has recently refused them
	options := initial
	for r.Taken < len(bufs) {
		w.fill(bufs[r.Taken:], &options)
		if err := write(); err != nil {
			return Result{Taken: len(bufs), Lost: r.Lost + len(bufs) - r.Taken}, err
		}
		for _, n := range w.count[:w.sent] {
			r.Taken += n
		}
		if w.errno == unix.EAGAIN { // The buffer is full. The remaining datagrams are not taken.
			break
		}
		if w.errno == 0 {
			continue
		}
		// The error is about the first unsent message: it is too long, a firewall has refused it, or memory is short.
		n := w.count[w.sent]
		usedGSO := n > 1
		if options.fallBack(w.errno, usedGSO, len(bufs[r.Taken])) {
			continue
		}
		err = w.errno
		if isRoutingError(w.errno) {
			n = len(bufs) - r.Taken
		}
		r.Taken += n
		r.Lost += n
	}
	sentAny := r.Taken > r.Lost
	if sentAny && options != initial { // The fallback has helped, so the next batches start with it.
		e.rememberRefusal(initial, options)
	}
	return r, err
}

// setDestination sets the socket address of the messages.
func (w *writer) setDestination(e *Endpoint) {
	port := networkOrder(e.to.Port())
	if !w.v6 {
		name4 := (*unix.RawSockaddrInet4)(unsafe.Pointer(&w.name))
		*name4 = unix.RawSockaddrInet4{Family: unix.AF_INET, Port: port, Addr: e.to.Addr().As4()}
		return
	}
	w.name = unix.RawSockaddrInet6{Family: unix.AF_INET6, Port: port, Addr: e.to.Addr().As16(), Scope_id: e.scope}
}

// fill builds the messages for up to batchSize datagrams. Datagrams of equal length, optionally followed by one
// shorter datagram, form one GSO message.
func (w *writer) fill(bufs [][]byte, options *sendOptions) {
	w.used = 0
	w.sent = 0
	w.errno = 0
	bufs = bufs[:min(len(bufs), batchSize)]
	for i := 0; i < len(bufs); w.used++ {
		n := countSegments(bufs[i:], options.segment)
		w.count[w.used] = n
		h := &w.messages[w.used].hdr
		*h = unix.Msghdr{Name: (*byte)(unsafe.Pointer(&w.name)), Namelen: unix.SizeofSockaddrInet6, Iov: &w.iovecs[i]}
		if !w.v6 {
			h.Namelen = unix.SizeofSockaddrInet4
		}
		h.SetIovlen(gather(w.iovecs[i:], bufs[i:i+n]))
		control := appendSource(w.control[w.used*controlSize:][:0:controlSize], options.source)
		if n > 1 {
			control = appendSegment(control, len(bufs[i]))
		}
		if w.tos != 0 {
			control = appendTOS(control, w.tos, w.v6)
		}
		if len(control) > 0 {
			h.Control = &control[0]
			h.SetControllen(len(control))
		}
		i += n
	}
}

// gather fills iovecs with the datagrams, and returns the number of iovecs used. Datagrams that are adjacent in
// memory share an iovec.
func gather(iovecs []unix.Iovec, bufs [][]byte) (n int) {
	var last []byte
	for _, b := range bufs {
		// b is adjacent if it begins at the first byte after last, within the same array.
		adjacent := len(b) > 0 && cap(last)-len(last) >= len(b) && &last[:len(last)+1][len(last)] == &b[0]
		if adjacent {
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

// countSegments returns how many leading datagrams can form one GSO message. segment is the maximum segment size.
func countSegments(bufs [][]byte, segment int) int {
	size := len(bufs[0])
	total := len(bufs[0])
	if size == 0 || size > segment {
		return 1
	}
	for n := 1; n < min(len(bufs), maxSegments); n++ {
		next := len(bufs[n])
		total += next
		if next == 0 || next > size || total > maxPayload {
			return n
		}
		if next < size {
			return n + 1
		}
	}
	return min(len(bufs), maxSegments)
}

// write sends the remaining messages. It stops at the first message that the kernel refuses or has no room for.
func (w *writer) write(fd uintptr) {
	for w.sent < w.used {
		n, errno := nonblock.Call(unix.SYS_SENDMMSG, fd, unsafe.Pointer(&w.messages[w.sent]), w.used-w.sent, unix.MSG_DONTWAIT)
		switch errno {
		case 0:
			w.sent += n
		case unix.EINTR, unix.ECONNREFUSED, unix.ECONNABORTED: // Try again. The latter two do not concern this message.
		default:
			w.errno = errno
			return
		}
	}
}

// writeShared is write for the socket that the runtime polls. It reports true, so that the runtime does not wait.
func (w *writer) writeShared(fd uintptr) bool {
	if w.maxBacklog > 0 && backlog(int(fd)) >= w.maxBacklog {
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
	_ = allowFragments(fd, w.v6, true) // the same call succeeded when the socket was opened
	return true
}
