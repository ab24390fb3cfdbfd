package wgfast

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"time"

	"golang.org/x/crypto/chacha20poly1305"
	"golang.zx2c4.com/wireguard/conn"
)

// receiver takes messages out of one socket. For one goroutine.
type receiver struct {
	device  *Device
	out     writer
	nonce   [chacha20poly1305.NonceSize]byte
	packets [][]byte // for the interface, each after room for a header

	// Of the present batch.
	now     time.Duration
	number  uint32
	session *session   // of number
	allowed netip.Addr // a source that its peer may use

	// What its messages were, until another session follows.
	bytes         uint64
	heard, filled bool
}

// The receive buffers with Config.Compact.
const (
	// jumboFrame is their least size: package link reassembles packets of up to link.MaxProbe bytes in them.
	jumboFrame = 9000
	// idleBatch is their number until a socket fills them all. Most programs use one of their three sockets.
	idleBatch = 8
)

// run reads until the socket is closed.
func (r *receiver) run(receive conn.ReceiveFunc, count int) {
	size, first := min(max(r.device.longest+overhead, jumboFrame), maxPacket), count
	if size < maxPacket {
		first = min(count, idleBatch)
	}
	// The first buffer takes any datagram: a peer may have a larger MTU.
	bufs := append(buffers(1, maxPacket), buffers(first-1, size)...)
	sizes, from := make([]int, count), make([]conn.Endpoint, count)
	for failed := 0; ; {
		n, err := receive(bufs, sizes, from)
		if err != nil {
			if errors.Is(err, net.ErrClosed) || failed == maxFailures {
				return
			}
			failed++
			time.Sleep(failurePause)
			continue
		}
		failed = 0
		r.begin()
		for i, size := range sizes[:n] {
			r.take(bufs[i][:size], from[i])
		}
		r.finish()
		if n == len(bufs) && n < count {
			bufs = append(bufs, buffers(count-n, size)...)
		}
	}
}

// A socket that cannot be read is tried again: RoutineReceiveIncoming of
// wireguard-go (device/receive.go).
const (
	maxFailures  = 10
	failurePause = time.Second / 3
)

// begin is called before the messages of a batch.
func (r *receiver) begin() { r.now = r.device.now() }

// take handles one message. Its memory is used until finish.
func (r *receiver) take(b []byte, from conn.Endpoint) {
	switch typeOf(b) {
	case typeTransport:
		r.open(b)
	case 0:
	default:
		r.device.queue(b, from)
	}
}

// open decrypts a packet in its place.
func (r *receiver) open(b []byte) {
	if number := binary.LittleEndian.Uint32(b[4:]); r.session == nil || number != r.number {
		r.settle()
		r.number, r.session = number, r.device.index.find(number).session
	}
	s := r.session
	if s == nil || r.now-s.born > rejectAfterTime {
		return
	}
	counter := binary.LittleEndian.Uint64(b[8:])
	binary.LittleEndian.PutUint64(r.nonce[4:], counter)
	packet, err := s.in.Open(b[headerSize:headerSize], r.nonce[:], b[headerSize:], nil)
	if err != nil || !s.first(counter) {
		return
	}
	if s.unused.Load() && s.unused.Swap(false) {
		s.peer.confirm(s)
	}
	r.heard = true
	r.bytes += uint64(len(b))
	if len(packet) == 0 {
		return // a keepalive
	}
	r.filled = true
	from, n := source(packet)
	if !from.IsValid() {
		return
	}
	if from != r.allowed {
		if !r.device.routes.allows(from, s.peer) {
			return
		}
		r.allowed = from
	}
	r.packets = append(r.packets, b[:headerSize+n])
}

// settle tells the peer what came under the present session.
func (r *receiver) settle() {
	if r.heard {
		r.session.peer.received(r.bytes, r.filled, r.now)
	}
	r.session, r.allowed = nil, netip.Addr{}
	r.bytes, r.heard, r.filled = 0, false, false
}

// finish is called after the messages of a batch.
func (r *receiver) finish() {
	r.settle()
	if len(r.packets) == 0 {
		return
	}
	if _, err := r.out.Write(r.packets, headerSize); err != nil {
		r.device.trouble("write to the interface", err)
	}
	clear(r.packets)
	r.packets = r.packets[:0]
}

// received notes authentic messages of a peer; filled if there was a packet in one.
func (p *Peer) received(bytes uint64, filled bool, now time.Duration) {
	p.rx.Add(bytes)
	p.timers.clear(silence)
	if filled && !p.timers.isSet(passiveKeepalive) {
		p.set(passiveKeepalive, keepaliveTimeout)
	}
	// Too late to be renewed by what we send (paper, section 6.2).
	if s := p.current.Load(); s != nil && s.initiator && now-s.born > rejectAfterTime-keepaliveTimeout-rekeyTimeout && !p.late.Swap(true) {
		p.initiate(false)
	}
}
