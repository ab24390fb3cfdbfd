package wgfast

import (
	"encoding/binary"
	"net/netip"
	"time"

	"golang.org/x/crypto/chacha20poly1305"
	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// receiver decrypts batches of messages and writes their packets to the interface. For one goroutine;
// several keep the packets of a peer in the order in which take saw them.
type receiver struct {
	device *Device
	out    writer
	nonce  [chacha20poly1305.NonceSize]byte

	// Of the present batch.
	now      time.Duration
	messages []sealedMessage
	runs     []sessionRun
	packets  [][]byte // for the interface, each after room for a header
}

// sealedMessage is a transport message of a batch.
type sealedMessage struct {
	b   []byte // nil if it does not decrypt
	ecn byte   // of the outer header
}

// sessionRun is consecutive messages of one session.
type sessionRun struct {
	session *session
	count   int
	ticket  uint64 // of its peer's sequencer
}

func (d *Device) newReceiver() *receiver {
	return &receiver{device: d, out: newWriter(d.tun, d.offload, &d.drops)}
}

// begin is called before the messages of a batch.
func (r *receiver) begin() { r.now = r.device.now() }

// take adds a message to the batch. Its memory is used until finish.
func (r *receiver) take(b []byte, from conn.Endpoint) {
	switch typeOf(b) {
	case typeTransport:
		r.takeTransport(b, udp.TOSOf(from)&udp.ECNMask)
	case 0:
		if len(b) > 0 { // else the bind has taken it out
			r.device.drops.add(dropMalformed, 1)
		}
	default:
		r.device.queue(b, from)
	}
}

func (r *receiver) takeTransport(b []byte, ecn byte) {
	if number := binary.LittleEndian.Uint32(b[4:]); len(r.runs) == 0 || r.runs[len(r.runs)-1].session.local != number {
		s := r.device.index.find(number).session
		if s == nil || r.now-s.born > rejectAfterTime {
			r.device.drops.add(dropUnknownSession, 1)
			return
		}
		r.runs = append(r.runs, sessionRun{session: s, ticket: s.peer.delivery.ticket()})
	}
	r.runs[len(r.runs)-1].count++
	r.messages = append(r.messages, sealedMessage{b, ecn})
}

// finish decrypts the batch and delivers it. Runs are delivered in the order in which their tickets were
// taken, so receivers cannot wait for each other in a circle.
func (r *receiver) finish() {
	rest := r.messages
	for _, run := range r.runs {
		r.decrypt(run.session, rest[:run.count])
		rest = rest[run.count:]
	}
	rest = r.messages
	for _, run := range r.runs {
		order := &run.session.peer.delivery
		order.enter(run.ticket)
		r.deliver(run.session, rest[:run.count])
		order.leave()
		rest = rest[run.count:]
	}
	clear(r.runs) // lets go of the keys
	r.messages, r.runs = r.messages[:0], r.runs[:0]
}

// decrypt decrypts messages in their places.
func (r *receiver) decrypt(s *session, messages []sealedMessage) {
	for i, m := range messages {
		copy(r.nonce[4:], m.b[8:headerSize])
		if _, err := s.in.Open(m.b[headerSize:headerSize], r.nonce[:], m.b[headerSize:], nil); err != nil {
			messages[i].b = nil
			r.device.drops.add(dropAuthentication, 1)
		}
	}
}

// deliver checks decrypted messages and writes their packets. The caller has entered the peer's sequencer.
func (r *receiver) deliver(s *session, messages []sealedMessage) {
	var (
		drops   = &r.device.drops
		allowed netip.Addr // a source that the peer may use
		bytes   uint64
		filled  bool
	)
	r.packets = r.packets[:0]
	for _, m := range messages {
		if m.b == nil {
			continue
		}
		if !s.first(binary.LittleEndian.Uint64(m.b[8:])) {
			drops.add(dropReplay, 1)
			continue
		}
		if s.unused.Load() && s.unused.Swap(false) {
			s.peer.confirm(s)
		}
		bytes += uint64(len(m.b))
		packet := m.b[headerSize : len(m.b)-tagSize]
		if len(packet) == 0 {
			continue // a keepalive
		}
		filled = true
		switch from, n := source(packet); {
		case !from.IsValid():
			drops.add(dropInvalidPacket, 1)
		case from != allowed && !r.device.routes.allows(from, s.peer):
			drops.add(dropSource, 1)
		case !decapsulateECN(packet, m.ecn):
			drops.add(dropCongestionMark, 1)
		default:
			allowed = from
			r.packets = append(r.packets, m.b[:headerSize+n])
		}
	}
	if bytes > 0 {
		s.peer.received(bytes, filled, r.now)
	}
	if len(r.packets) == 0 {
		return
	}
	if _, err := r.out.Write(r.packets, headerSize); err != nil {
		r.device.trouble("write to the interface", err)
	}
}

// libraryWriter writes to a tun.Device, which does not say which packets it refused.
type libraryWriter struct {
	tun   writer
	drops *drops
}

func (w libraryWriter) Write(bufs [][]byte, offset int) (int, error) {
	n, err := w.tun.Write(bufs, offset)
	if err != nil {
		w.drops.add(dropInterfaceWrite, max(len(bufs)-n, 1))
	}
	return n, err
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
