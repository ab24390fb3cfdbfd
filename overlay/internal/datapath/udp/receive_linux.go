package udp

import (
	"hash/maphash"
	"net"
	"net/netip"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/nonblock"
)

const (
	// readSlots is how many messages are read at a time, each of which may be
	// up to maxSegments datagrams.
	readSlots = 16
	// readBytes is the approximate number of bytes for one read. More data would not stay in the CPU's cache until
	// decryption.
	readBytes = 256 << 10
	// readSize is the buffer size for one message.
	readSize = 1 << 16
	// senderSlots is the size of the tables with a slot for each sender. It is the number of queues in RFC 8290.
	senderSlots = 1024
)

// Reader reads datagrams from a socket. One recvmmsg fills several message slots. Next then returns their datagrams one
// by one, and the AQM may mark or drop them on the way. A Reader is not safe for concurrent use.
type Reader struct {
	socket *socket
	seed   maphash.Seed // for senderSlot

	// These are the arguments of recvmmsg, with one slot for each message.
	names    [readSlots]unix.RawSockaddrInet6 // the addresses of the senders
	messages [readSlots]mmsghdr
	iovecs   [readSlots]unix.Iovec
	control  []byte // controlSize bytes for each message
	bufs     [readSlots][]byte

	slots     int                    // the number of messages that the next recvmmsg may return
	count     int                    // the number of messages that the last recvmmsg returned
	current   int                    // the index of the message that Next is reading
	offset    int                    // the offset of the next datagram in the current message
	segment   int                    // the size of the datagrams in the current message
	from      *Endpoint              // the source of the current message
	endpoints [senderSlots]*Endpoint // a cache of recent sources, which avoids an allocation for each message

	aqm     aqm
	shares  shares    // how much each sender has recently added to the queue
	share   share     // that of the sender of the current message
	started time.Time // the origin of the AQM's clock
	dropped uint32    // the kernel's total of buffer overflows, as of the last message

	yielder      *nonblock.Yielder
	errno        unix.Errno
	recvmmsgFunc func(fd uintptr) bool // recvmmsg, stored because each method value allocates
}

func newReader(s *socket) *Reader {
	r := &Reader{
		socket:  s,
		seed:    maphash.MakeSeed(),
		control: make([]byte, readSlots*controlSize),
		slots:   readSlots,
		count:   readSlots, // This makes the first reset prepare all message headers.
		started: time.Now(),
		yielder: nonblock.NewYielder(),
	}
	if s.overloads != nil { // The caller slows the senders down by itself (Config.Overloads), and needs time for that.
		r.aqm.grace = windowGrace
	}
	r.recvmmsgFunc = r.recvmmsg
	for i := range r.bufs {
		r.bufs[i] = make([]byte, readSize)
		r.iovecs[i].Base = &r.bufs[i][0]
		r.iovecs[i].SetLen(readSize)
	}
	r.reset()
	return r
}

// reset prepares the message headers that the last recvmmsg used for the next call.
func (r *Reader) reset() {
	for i := range r.messages[:r.count] {
		h := &r.messages[i].hdr
		*h = unix.Msghdr{
			Name:    (*byte)(unsafe.Pointer(&r.names[i])),
			Namelen: unix.SizeofSockaddrInet6,
			Iov:     &r.iovecs[i],
			Control: &r.control[i*controlSize],
		}
		h.SetIovlen(1)
		h.SetControllen(controlSize)
	}
	r.count = 0
	r.current = 0
}

// Next waits for a datagram. The caller may modify the datagram, which stays valid until a call of Next while More
// is false. A datagram that the AQM dropped is empty. The error is net.ErrClosed, or an error of the system after
// which the caller may try again.
func (r *Reader) Next() ([]byte, *Endpoint, error) {
	if err := r.await(); err != nil {
		return nil, nil, err
	}
	b, from := r.take()
	return b, from, nil
}

// await waits until More is true.
func (r *Reader) await() (err error) {
	for err == nil && !r.More() {
		err = r.fill()
	}
	return err
}

// take returns the next datagram. More must be true.
func (r *Reader) take() ([]byte, *Endpoint) {
	size := int(r.messages[r.current].length)
	end := min(r.offset+r.segment, size)
	b := r.bufs[r.current][r.offset:end:end]
	from := r.from
	if r.aqm.active() && r.socket.isData(b) {
		b, from = r.applyAQM(b, from)
	}
	r.offset = end
	if r.offset == size {
		r.current++
		r.startMessage()
	}
	return b, from
}

// handOver passes all datagrams of the next message to a Batch, without copying WireGuard's data packets. The elements
// of bufs then point into the buffer of that message. So the Batch gets that buffer, and the Reader takes *spare instead.
// handOver returns the number of datagrams. It returns 0 and does nothing, unless the next message is an unread GRO
// message whose datagrams all fit.
func (r *Reader) handOver(bufs [][]byte, sizes []int, eps []conn.Endpoint, spare *[]byte) (count int) {
	slot := r.current
	startsGRO := r.More() && r.offset == 0 && r.segment < int(r.messages[slot].length)
	// The last buffer of a Batch is its shortest buffer.
	if !startsGRO || !r.nextFits(len(bufs[len(bufs)-1]), len(bufs)) {
		return 0
	}
	for ; r.current == slot; count++ {
		b, from := r.take()
		if len(b) > 0 && IsTransport(b[0]) {
			bufs[count] = b
		} else {
			// Other datagrams need a buffer of their own: package link reassembles a packet in the buffer of its last fragment.
			copy(bufs[count], b)
		}
		sizes[count] = len(b)
		eps[count] = from
	}
	if *spare == nil {
		*spare = make([]byte, readSize)
	}
	r.bufs[slot], *spare = *spare, r.bufs[slot]
	r.iovecs[slot].Base = &r.bufs[slot][0]
	return count
}

// applyAQM marks, drops or passes a data datagram.
func (r *Reader) applyAQM(b []byte, from *Endpoint) ([]byte, *Endpoint) {
	switch r.aqm.decide(len(b), from.tos, r.share) {
	case drop:
		r.socket.counters.delayed.Add(1)
		return nil, from
	case mark:
		// The TOS byte is a part of the Endpoint, so the mark needs another Endpoint.
		r.socket.counters.marked.Add(1)
		return b, r.endpoint(&r.names[r.current], from.source, from.tos|CE)
	case pass:
	}
	return b, from
}

// More reports whether Next has a datagram without waiting.
func (r *Reader) More() bool { return r.current < r.count }

// nextFits reports whether a datagram is ready, and fits into a batch that has count free buffers, the first of size
// bytes. A GRO message is started only if all its datagrams fit, so that the packets inside of them can be coalesced
// again after decryption.
func (r *Reader) nextFits(size, count int) bool {
	if !r.More() {
		return false
	}
	left := int(r.messages[r.current].length) - r.offset
	fitsBuffer := min(r.segment, left) <= size
	started := r.offset > 0
	return fitsBuffer && (started || left <= count*r.segment)
}

// fill waits for the next batch of messages.
func (r *Reader) fill() error {
	r.reset()
	r.yielder.Yield()
	if err := r.socket.raw.Read(r.recvmmsgFunc); err != nil {
		return err
	}
	if r.errno != 0 {
		return r.errno
	}
	// The next read asks for about readBytes, on the assumption that its messages are as long as the longest of this read.
	longest := 1
	for i := range r.count {
		longest = max(longest, int(r.messages[i].length))
	}
	r.slots = min(readBytes/longest, readSlots)
	r.startMessage()
	return nil
}

// recvmmsg reads one batch. If recvmmsg reports false, the runtime calls it again when the socket is readable.
func (r *Reader) recvmmsg(fd uintptr) bool {
	for {
		n, errno := nonblock.Call(unix.SYS_RECVMMSG, fd, unsafe.Pointer(&r.messages[0]), r.slots, unix.MSG_DONTWAIT)
		switch errno {
		case 0:
			r.count = n
			r.errno = 0
			return true
		case unix.EAGAIN:
			r.aqm.observeEmpty()
			r.yielder.Idle()
			return false
		case unix.EINTR, unix.ECONNREFUSED, unix.ECONNABORTED:
			// Try again. ECONNREFUSED reports an ICMP error for a packet that was sent, and ECONNABORTED comes from ss -K.
		default:
			r.errno = errno
			return true
		}
	}
}

// startMessage parses the source and the control messages of the current message, and passes its delay to the AQM.
func (r *Reader) startMessage() {
	if r.current == r.count {
		return
	}
	m := &r.messages[r.current]
	control := parseControl(r.control[r.current*controlSize:][:m.hdr.Controllen])
	r.offset = 0
	r.segment = int(m.length)
	if control.segment > 0 {
		r.segment = control.segment
	}
	r.from = r.endpoint(&r.names[r.current], control.source, control.tos)
	if control.dropped != 0 && control.dropped != r.dropped {
		r.socket.counters.bufferFull.Add(uint64(control.dropped - r.dropped))
		r.dropped = control.dropped
	}
	if control.arrival != 0 && r.socket.isData != nil { // Without Config.IsData, the AQM is off.
		r.observeDelay(control.arrival)
	}
}

// observeDelay passes the queueing delay of the current message to the AQM, and updates its sender's share. arrival is
// the kernel's timestamp in Unix nanoseconds. With Config.Overloads, a signal of CoDel is counted instead of applied.
func (r *Reader) observeDelay(arrival int64) {
	size := int(r.messages[r.current].length)
	now := time.Now()
	rtt := time.Duration(0)
	if r.aqm.loaded() && r.socket.rtt != nil { // The AQM uses the RTT only under load, so the lookup is spared otherwise.
		rtt = r.socket.rtt(r.bufs[r.current][:size], r.from.to)
	}
	clock := now.Sub(r.started)
	delay := time.Duration(now.UnixNano() - arrival)
	r.aqm.observe(clock, delay, rtt, size)
	if delay >= receiveTarget {
		r.share = r.shares.add(clock, r.senderSlot(r.from.to), size)
	}
	if r.aqm.signalPending && r.socket.overloads != nil {
		r.aqm.signaled(1) // The caller slows all senders down.
		r.socket.overloads.Add(1)
	}
}

// endpoint returns the Endpoint of a message's sender, from the cache if possible. source is the local address at which
// the message has arrived.
func (r *Reader) endpoint(name *unix.RawSockaddrInet6, source netip.Addr, tos byte) *Endpoint {
	var addr netip.Addr
	port := networkOrder(name.Port)
	scope := uint32(0)
	if name.Family == unix.AF_INET {
		addr = netip.AddrFrom4((*unix.RawSockaddrInet4)(unsafe.Pointer(name)).Addr)
	} else {
		addr = netip.AddrFrom16(name.Addr).Unmap()
		scope = name.Scope_id
	}
	// The TOS byte is a part of the index, so that a sender's marked and unmarked datagrams do not evict each other.
	slot := &r.endpoints[r.senderSlot(netip.AddrPortFrom(addr, port))^uint32(tos)]
	e := *slot
	if e != nil && e.scope == scope && e.source == source && e.tos == tos &&
		e.to.Port() == port && e.to.Addr().WithZone("") == addr {
		e.sourceRestored() // A message has arrived at the local address, so replies can use that address again.
		return e
	}
	if scope != 0 && addr.Is6() {
		addr = addr.WithZone(zoneOf(scope))
	}
	*slot = &Endpoint{to: netip.AddrPortFrom(addr, port), scope: scope, source: source, tos: tos}
	return *slot
}

func (r *Reader) senderSlot(from netip.AddrPort) uint32 {
	return uint32(maphash.Comparable(r.seed, from) % senderSlots)
}

// zoneOf returns the IPv6 zone of an interface index, in the form that package net uses.
func zoneOf(scope uint32) string {
	if i, err := net.InterfaceByIndex(int(scope)); err == nil {
		return i.Name
	}
	return strconv.FormatUint(uint64(scope), 10)
}
