package openvpn

import (
	"errors"
	"sync"
)

// outlet is a destination and key for payloads. It does not change.
type outlet struct {
	to    path
	key   *sendKey
	keyID uint8 // in TLS mode
}

// sendKey is a sealer that several goroutines share.
type sendKey struct {
	mu  sync.Mutex
	box sealer // guarded by mu
}

// maxSaid bounds the payloads that wait while a peer takes nothing.
const maxSaid = 8

// say sends one payload that is no inner packet, without waiting for room. If
// others are being sent, it goes out after them.
func (l *link) say(payload []byte) {
	l.saidMu.Lock()
	if len(l.said) < maxSaid {
		l.said = append(l.said, payload)
		l.saying.Store(true)
	}
	l.saidMu.Unlock()
	l.speak()
}

// speak sends what was said, unless another goroutine holds sendMu: that one does
// it afterwards.
func (l *link) speak() {
	for l.saying.Load() && l.sendMu.TryLock() {
		l.saidMu.Lock()
		said := l.said
		l.said = nil
		l.saying.Store(false)
		l.saidMu.Unlock()
		l.transmitLocked(&l.reply, said, false)
		l.sendMu.Unlock()
	}
}

// sendBuffer is the scratch memory of one sending goroutine.
type sendBuffer struct {
	packets [][]byte
	framed  []byte
	plain   plaintext // here, because seal is behind an interface and would move it to the heap
}

// slot returns the memory for the n-th packet of a batch.
func (b *sendBuffer) slot(n int) []byte {
	for len(b.packets) <= n {
		b.packets = append(b.packets, nil)
	}
	return b.packets[n][:0]
}

// transmit sends payloads, waiting for room, and returns how many of them, and
// of their bytes, were taken.
func (l *link) transmit(b *sendBuffer, payloads [][]byte) (count, bytes int) {
	l.sendMu.Lock()
	count, bytes = l.transmitLocked(b, payloads, true)
	l.sendMu.Unlock()
	l.speak()
	return count, bytes
}

func (l *link) transmitLocked(b *sendBuffer, payloads [][]byte, wait bool) (count, bytes int) {
	out, ok := l.ch.outlet()
	if !ok {
		l.e.count.dropped[ReasonNoPeer].Add(uint64(len(payloads)))
		return 0, 0
	}
	n, count, bytes := l.sealAll(b, out.key, payloads)
	if n == 0 {
		return 0, 0
	}
	taken, err := l.tr.send(out.to, b.packets[:n], wait)
	size := 0
	for _, p := range b.packets[:taken] {
		size += len(p)
	}
	l.e.count.sentPackets.Add(uint64(taken))
	l.e.count.sentBytes.Add(uint64(size))
	if taken > 0 {
		l.sent.Store(l.now())
	}
	if err != nil {
		l.e.count.dropped[ReasonSend].Add(uint64(n - taken))
		count, bytes = count*taken/n, bytes*taken/n
	}
	return count, bytes
}

// sealAll makes packets out of payloads, in order. It returns how many packets,
// and of how many payloads and bytes.
func (l *link) sealAll(b *sendBuffer, key *sendKey, payloads [][]byte) (n, count, bytes int) {
	key.mu.Lock()
	defer key.mu.Unlock()
	if l.workers.seal(b, key, payloads) {
		for _, payload := range payloads {
			bytes += len(payload)
		}
		return len(payloads), len(payloads), bytes
	}
	for _, payload := range payloads {
		made, err := l.pack(b, n, key.box, payload)
		if err != nil {
			l.e.count.dropped[reasonOf(err)].Add(1)
			continue
		}
		n += made
		count++
		bytes += len(payload)
	}
	return n, count, bytes
}

// reasonOf returns the reason in an error, ReasonSend if there is none.
func reasonOf(err error) Reason {
	if r, ok := errors.AsType[Reason](err); ok {
		return r
	}
	return ReasonSend
}

// pack frames, fragments and seals one payload into the slots from n on, and
// returns how many packets that made.
func (l *link) pack(b *sendBuffer, n int, box sealer, payload []byte) (int, error) {
	p := &b.plain
	*p = plaintext{body: payload}
	l.e.cfg.Framing.frame(p)
	if l.e.cfg.Fragment == 0 {
		sealed, err := box.seal(b.slot(n), p)
		b.packets[n] = sealed
		return 1, err
	}
	most := l.e.cfg.Fragment - box.sealedSize(0)
	for most > 0 && box.sealedSize(most+fragmentHeaderSize) > l.e.cfg.Fragment {
		most--
	}
	if p.size() <= most {
		p.pushHead(0, 0, 0, 0)
		sealed, err := box.seal(b.slot(n), p)
		b.packets[n] = sealed
		return 1, err
	}
	b.framed = p.appendTo(b.framed[:0])
	return l.packFragments(b, n, box, fragmentSize(len(b.framed), most))
}

// packFragments seals the framed payload in fragments of that size.
func (l *link) packFragments(b *sendBuffer, n int, box sealer, size int) (int, error) {
	if size == 0 {
		return 0, ReasonOversize
	}
	l.fragMu.Lock()
	l.seq++
	seq := l.seq
	l.fragMu.Unlock()
	made := 0
	for rest := b.framed; len(rest) > 0; made++ {
		part := rest[:min(size, len(rest))]
		rest = rest[len(part):]
		h := fragmentHeader{kind: fragmentMore, seq: seq, index: uint8(made)}
		if len(rest) == 0 {
			h.kind, h.size = fragmentLast, size
		}
		header := h.encode()
		b.plain = plaintext{body: part}
		b.plain.pushHead(header[:]...)
		sealed, err := box.seal(b.slot(n+made), &b.plain)
		if err != nil {
			return made, err
		}
		b.packets[n+made] = sealed
	}
	return made, nil
}
