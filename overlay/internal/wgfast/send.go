package wgfast

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/crypto/chacha20poly1305"
	"golang.zx2c4.com/wireguard/tun"
)

// padding is the unit of the length of packets (paper, section 5.4.6).
const padding = 16

// sealer has the memory of one goroutine that sends.
type sealer struct {
	nonce [chacha20poly1305.NonceSize]byte
}

// seal makes a message out of a packet that has headerSize bytes of room before it
// and padding+tagSize behind it. Packets are padded, but not beyond the MTU.
func (w *sealer) seal(s *session, counter uint64, b []byte, mtu int) []byte {
	n := len(b) - headerSize
	padded := (n + padding - 1) &^ (padding - 1)
	if padded > mtu && n <= mtu {
		padded = mtu
	}
	b = b[:headerSize+padded]
	clear(b[headerSize+n:])
	binary.LittleEndian.PutUint32(b, typeTransport)
	binary.LittleEndian.PutUint32(b[4:], s.remote)
	binary.LittleEndian.PutUint64(b[8:], counter)
	binary.LittleEndian.PutUint64(w.nonce[4:], counter)
	return s.out.Seal(b[:headerSize], w.nonce[:], b[headerSize:], nil)
}

// offer sends packets to a peer, or keeps copies of them until there is a session.
func (p *Peer) offer(w *sealer, packets [][]byte) {
	if p.send(w, packets) {
		return
	}
	p.mu.Lock()
	for _, b := range packets {
		p.stageLocked(append(make([]byte, 0, len(b)+padding+tagSize), b...))
	}
	p.mu.Unlock()
	p.flush()
}

func (p *Peer) stageLocked(b []byte) {
	if p.gone {
		return
	}
	if len(p.staged) == maxStaged {
		p.staged = p.staged[1:]
	}
	p.staged = append(p.staged, b)
}

// keepalive sends an empty packet if nothing else waits. It begins a handshake if
// there is no session.
func (p *Peer) keepalive() {
	p.mu.Lock()
	if len(p.staged) == 0 {
		p.stageLocked(make([]byte, headerSize, overhead))
	}
	p.mu.Unlock()
	p.flush()
}

// flush sends what waits, or asks for a session.
func (p *Peer) flush() {
	var w sealer
	for {
		s := p.current.Load()
		usable := s != nil && s.sends(p.device.now())
		p.mu.Lock()
		staged := p.staged
		if usable {
			p.staged = nil
		}
		p.mu.Unlock()
		switch {
		case len(staged) == 0:
			return
		case !usable:
			p.initiate(false)
			return
		case p.send(&w, staged):
			return
		}
		p.mu.Lock() // the session ended meanwhile
		later := p.staged
		p.staged = nil
		for _, b := range append(staged, later...) {
			p.stageLocked(b)
		}
		p.mu.Unlock()
	}
}

// send seals packets in their places and sends them. It reports false, and has
// changed nothing, if there is no session.
func (p *Peer) send(w *sealer, packets [][]byte) bool {
	d := p.device
	now := d.now()
	s := p.current.Load()
	if s == nil || !s.sends(now) {
		return false
	}
	counter, ok := s.take(len(packets))
	if !ok {
		return false
	}
	mtu, size, filled := int(d.mtu.Load()), 0, false
	for i, b := range packets {
		filled = filled || len(b) > headerSize
		packets[i] = w.seal(s, counter+uint64(i), b, mtu)
		size += len(packets[i])
	}
	p.timers.clear(passiveKeepalive)
	p.transmit(packets, size)
	if filled && !p.timers.isSet(silence) {
		p.set(silence, keepaliveTimeout+rekeyTimeout+jitter())
	}
	if s.worn(now) {
		p.initiate(false)
	}
	return true
}

// readInterface takes packets from the interface until that is closed.
func (d *Device) readInterface() {
	var (
		w     sealer
		in    = newReader(d.tun)
		count = min(d.tun.BatchSize(), maxBatch)
		sizes = make([]int, count)
		bufs  = buffers(count, headerSize+d.longest+padding+tagSize)
		batch = make([][]byte, 0, count)
	)
	for {
		n, err := in.Read(bufs, sizes, headerSize)
		take := d.take.Load()
		batch = batch[:0]
		for i, size := range sizes[:n] {
			if b := bufs[i][:headerSize+size]; take == nil || !(*take)(b[headerSize:]) {
				batch = append(batch, b)
			}
		}
		d.route(&w, batch)
		if err != nil && !errors.Is(err, tun.ErrTooManySegments) {
			if !errors.Is(err, os.ErrClosed) {
				d.trouble("read from the interface", err)
			}
			return
		}
	}
}

// route offers packets, which have room as for seal, to their peers: neighbours with the same one together.
func (d *Device) route(w *sealer, packets [][]byte) {
	var (
		to    *Peer
		last  netip.Addr // that to has
		first int        // of its packets
	)
	for i, b := range packets {
		address := Destination(b[headerSize:])
		if address == last {
			continue
		}
		last = address
		if peer := d.routes.find(address); peer != to {
			if to != nil {
				to.offer(w, packets[first:i])
			}
			to, first = peer, i
		}
	}
	if to != nil {
		to.offer(w, packets[first:])
	}
}

// Divert shows take every packet of the interface; those for which it reports true are not
// sent. It must not keep them. nil ends that.
func (d *Device) Divert(take *func(packet []byte) bool) { d.take.Store(take) }

// Sender returns a function, for one goroutine, that sends copies of packets past Divert.
func (d *Device) Sender() func(packets [][]byte) {
	var w sealer
	batch := make([][]byte, min(d.tun.BatchSize(), maxBatch))
	return func(packets [][]byte) {
		for part := range slices.Chunk(packets, len(batch)) {
			for i, b := range part {
				batch[i] = append(slices.Grow(batch[i][:0], overhead+padding+len(b))[:headerSize], b...)
			}
			d.route(&w, batch[:len(part)])
		}
	}
}
