package udp

import (
	"net"
	"net/netip"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/nonblock"
)

const (
	// readSlots is how many messages are read at a time, each of which may be
	// up to maxSegments datagrams.
	readSlots = 16
	// readBytes is about how much is read at a time. More would not stay in the CPU's cache until it is decrypted.
	readBytes = 256 << 10
	readSize  = 1 << 16
)

// Reader takes datagrams out of a socket. For one goroutine.
type Reader struct {
	socket   *socket
	names    [readSlots]unix.RawSockaddrInet6
	messages [readSlots]mmsghdr
	iovecs   [readSlots]unix.Iovec
	control  []byte // of all messages, controlSize each
	bufs     [readSlots][]byte

	slots   int // that the next call offers
	read    int // messages that are valid
	next    int // the one to be given away
	at      int // bytes of it that are
	segment int // length of its datagrams
	from    *Endpoint
	known   [64]*Endpoint // where others came from, so that most cost no memory

	aqm     aqm
	began   time.Time // of the clock of aqm
	dropped uint32    // received.dropped, as last seen

	yielder *nonblock.Yielder
	errno   unix.Errno
	all     func(fd uintptr) bool // made once: a function value is memory
}

func newReader(s *socket) *Reader {
	r := &Reader{socket: s, control: make([]byte, readSlots*controlSize), slots: readSlots, read: readSlots, began: time.Now(), yielder: nonblock.NewYielder()}
	r.all = r.receiveAll
	for i := range r.bufs {
		r.bufs[i] = make([]byte, readSize)
		r.iovecs[i].Base = &r.bufs[i][0]
		r.iovecs[i].SetLen(readSize)
	}
	r.reset()
	return r
}

// reset prepares the messages of the last call for the next one.
func (r *Reader) reset() {
	for i := range r.messages[:r.read] {
		h := &r.messages[i].hdr
		*h = unix.Msghdr{
			Name: (*byte)(unsafe.Pointer(&r.names[i])), Namelen: unix.SizeofSockaddrInet6,
			Iov: &r.iovecs[i], Control: &r.control[i*controlSize],
		}
		h.SetIovlen(1)
		h.SetControllen(controlSize)
	}
	r.read, r.next = 0, 0
}

// Next waits for a datagram. The caller may change it, and has it until it calls
// Next while More is false. The error is net.ErrClosed, or what the system says:
// then it may be worth calling again. A datagram that has waited too long is empty.
func (r *Reader) Next() ([]byte, *Endpoint, error) {
	for r.next == r.read {
		if err := r.fill(); err != nil {
			return nil, nil, err
		}
	}
	size := int(r.messages[r.next].n)
	end := min(r.at+r.segment, size)
	b, from := r.bufs[r.next][r.at:end:end], r.from
	if r.aqm.acts() && r.socket.isData(b) {
		b, from = r.judge(b, from)
	}
	if r.at = end; r.at == size {
		r.next++
		r.begin()
	}
	return b, from, nil
}

// judge applies the AQM to a datagram of data.
func (r *Reader) judge(b []byte, from *Endpoint) ([]byte, *Endpoint) {
	switch r.aqm.judge(len(b), from.tos) {
	case drop:
		r.socket.counters.delayed.Add(1)
		return nil, from
	case mark:
		r.socket.counters.marked.Add(1)
		return b, r.endpoint(&r.names[r.next], from.source, from.tos|CE)
	case pass:
	}
	return b, from
}

// More reports whether Next has a datagram without waiting.
func (r *Reader) More() bool { return r.next < r.read }

// nextFits is More for a batch with room for count datagrams, the next of at most size bytes. A GRO message is not
// begun unless all of it fits, so that its packets can be coalesced again.
func (r *Reader) nextFits(size, count int) bool {
	if !r.More() {
		return false
	}
	left := int(r.messages[r.next].n) - r.at
	return min(r.segment, left) <= size && (r.at > 0 || left <= count*r.segment)
}

// fill reads messages.
func (r *Reader) fill() error {
	r.reset()
	r.yielder.Yield()
	if err := r.socket.raw.Read(r.all); err != nil {
		return err
	}
	if r.errno != 0 {
		return r.errno
	}
	longest := 1
	for i := range r.read {
		longest = max(longest, int(r.messages[i].n))
	}
	r.slots = min(readBytes/longest, readSlots)
	r.begin()
	return nil
}

// receiveAll is one recvmmsg; it reports false to be called again when there is data.
func (r *Reader) receiveAll(fd uintptr) bool {
	for {
		n, errno := nonblock.Call(unix.SYS_RECVMMSG, fd, unsafe.Pointer(&r.messages[0]), r.slots, unix.MSG_DONTWAIT)
		switch errno {
		case 0:
			r.read, r.errno = n, 0
			return true
		case unix.EAGAIN:
			r.aqm.empty()
			r.yielder.Idle()
			return false
		case unix.EINTR, unix.ECONNREFUSED, unix.ECONNABORTED: // ICMP errors for a packet that was sent, and ss -K
		default:
			r.errno = errno
			return true
		}
	}
}

// begin looks at the message that is next.
func (r *Reader) begin() {
	if r.next == r.read {
		return
	}
	m := &r.messages[r.next]
	got := parseControl(r.control[r.next*controlSize:][:m.hdr.Controllen])
	r.at, r.segment = 0, int(m.n)
	if got.segment > 0 {
		r.segment = got.segment
	}
	r.from = r.endpoint(&r.names[r.next], got.source, got.tos)
	if got.dropped != 0 && got.dropped != r.dropped {
		r.socket.counters.bufferFull.Add(uint64(got.dropped - r.dropped))
		r.dropped = got.dropped
	}
	if got.at != 0 && r.socket.isData != nil {
		now, rtt := time.Now(), time.Duration(0)
		if r.aqm.loaded() && r.socket.rtt != nil {
			rtt = r.socket.rtt(r.bufs[r.next][:m.n], r.from.to)
		}
		r.aqm.message(now.Sub(r.began), time.Duration(now.UnixNano()-got.at), rtt, int(m.n))
		if r.aqm.owed && r.socket.overloads != nil {
			r.aqm.owed = false
			r.socket.overloads.Add(1)
		}
	}
}

// endpoint is where a message came from.
func (r *Reader) endpoint(name *unix.RawSockaddrInet6, source netip.Addr, tos byte) *Endpoint {
	var addr netip.Addr
	port, scope := networkOrder(name.Port), uint32(0)
	if name.Family == unix.AF_INET {
		addr = netip.AddrFrom4((*unix.RawSockaddrInet4)(unsafe.Pointer(name)).Addr)
	} else {
		addr, scope = netip.AddrFrom16(name.Addr).Unmap(), name.Scope_id
	}
	bytes := addr.As16()
	known := &r.known[(uint16(bytes[15])^uint16(bytes[14])<<3^port^uint16(tos^tos>>4))%uint16(len(r.known))]
	if e := *known; e != nil && e.scope == scope && e.source == source && e.tos == tos && e.to.Port() == port && e.to.Addr().WithZone("") == addr {
		e.back()
		return e
	}
	if scope != 0 && addr.Is6() {
		addr = addr.WithZone(zoneOf(scope))
	}
	*known = &Endpoint{to: netip.AddrPortFrom(addr, port), scope: scope, source: source, tos: tos}
	return *known
}

// zoneOf is the name of an interface, as the net package has it.
func zoneOf(scope uint32) string {
	if i, err := net.InterfaceByIndex(int(scope)); err == nil {
		return i.Name
	}
	return strconv.FormatUint(uint64(scope), 10)
}
