package openvpn

import (
	"errors"
	"sync"
)

// A link sends a payload in four steps: it adds the compression framing, fragments the payload if necessary, seals each
// part, and passes the packets to the transport. link.sendMu covers all steps, so that packets leave in the order of
// their IDs. The reader of the Device may block in transmit. The timers and the receive path must not block, so their
// pings and OCC messages go through queueMessage.

// sendTarget is the path and the key with which a link sends data packets. A sendTarget is replaced, and never modified.
type sendTarget struct {
	to    path
	key   *sendKey
	keyID uint8 // in TLS mode
}

// sendKey is a sealer that several goroutines share.
type sendKey struct {
	mu     sync.Mutex
	sealer sealer // guarded by mu
}

// maxQueuedMessages bounds link.messages, which grows while a TCP peer does not read.
const maxQueuedMessages = 8

// queueMessage sends a ping or an OCC message without blocking. If another goroutine is sending, the message goes out
// after that goroutine's packets. If the queue is full, the message is dropped.
func (l *link) queueMessage(payload []byte) {
	l.messagesMu.Lock()
	if len(l.messages) < maxQueuedMessages {
		l.messages = append(l.messages, payload)
		l.hasMessages.Store(true)
	}
	l.messagesMu.Unlock()
	l.flushMessages()
}

// flushMessages sends the queued messages, unless another goroutine holds sendMu. That goroutine calls flushMessages
// after it has unlocked.
func (l *link) flushMessages() {
	for l.hasMessages.Load() && l.sendMu.TryLock() {
		l.messagesMu.Lock()
		messages := l.messages
		l.messages = nil
		l.hasMessages.Store(false)
		l.messagesMu.Unlock()
		const wait = false // the callers of queueMessage must not block
		l.transmitLocked(&l.messageBuffer, messages, wait)
		l.sendMu.Unlock()
	}
}

// sendBuffer is the scratch memory of one sending goroutine.
type sendBuffer struct {
	packets [][]byte  // the sealed packets of a batch; see slot
	framed  []byte    // a framed payload that is being fragmented
	plain   plaintext // a local variable would escape to the heap, because seal is called through an interface
}

// slot returns the memory for the n-th packet of a batch.
func (b *sendBuffer) slot(n int) []byte {
	for len(b.packets) <= n {
		b.packets = append(b.packets, nil)
	}
	return b.packets[n][:0]
}

// transmit encrypts and sends payloads, and blocks while the transport's queue is full. It returns the number and the
// total size of the payloads that the transport has taken.
func (l *link) transmit(b *sendBuffer, payloads [][]byte) (count, bytes int) {
	l.sendMu.Lock()
	count, bytes = l.transmitLocked(b, payloads, true)
	l.sendMu.Unlock()
	l.flushMessages()
	return count, bytes
}

// transmitLocked is transmit for a caller that holds sendMu. Without wait, packets that do not fit the queue are dropped.
func (l *link) transmitLocked(b *sendBuffer, payloads [][]byte, wait bool) (count, bytes int) {
	target, ok := l.channel.sendTarget()
	if !ok {
		l.endpoint.count.dropped[ReasonNoPeer].Add(uint64(len(payloads)))
		return 0, 0
	}
	n, count, bytes := l.sealAll(b, target.key, payloads)
	if n == 0 {
		return 0, 0
	}
	taken, err := l.transport.send(target.to, b.packets[:n], wait)
	size := 0
	for _, p := range b.packets[:taken] {
		size += len(p)
	}
	l.endpoint.count.sentPackets.Add(uint64(taken))
	l.endpoint.count.sentBytes.Add(uint64(size))
	if taken > 0 {
		l.lastSent.Store(l.elapsed())
	}
	if err != nil {
		l.endpoint.count.dropped[ReasonSend].Add(uint64(n - taken))
		// Packets do not map to payloads one to one, so the results are estimated from the share that was taken.
		count, bytes = count*taken/n, bytes*taken/n
	}
	return count, bytes
}

// sealAll encrypts payloads into b.packets, in order. n is the number of packets, including fragments.
// count and bytes are the number and the total size of the payloads in those packets.
func (l *link) sealAll(b *sendBuffer, key *sendKey, payloads [][]byte) (n, count, bytes int) {
	key.mu.Lock()
	defer key.mu.Unlock()
	// The workers seal a large batch on several CPUs. If they decline the batch, this goroutine seals each payload.
	if l.workers.seal(b, key, payloads) {
		for _, payload := range payloads {
			bytes += len(payload)
		}
		return len(payloads), len(payloads), bytes
	}
	for _, payload := range payloads {
		made, err := l.pack(b, n, key.sealer, payload)
		if err != nil {
			l.endpoint.count.dropped[reasonOf(err)].Add(1)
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

// pack frames, fragments and seals one payload into the slots of b from n on. It returns the number of packets.
func (l *link) pack(b *sendBuffer, n int, codec sealer, payload []byte) (int, error) {
	p := &b.plain
	*p = plaintext{body: payload}
	l.endpoint.cfg.Framing.frame(p)
	if l.endpoint.cfg.Fragment == 0 {
		sealed, err := codec.seal(b.slot(n), p)
		b.packets[n] = sealed
		return 1, err
	}
	// maxBody becomes the largest body that fits into Config.Fragment with its fragment header and its padding.
	maxBody := l.endpoint.cfg.Fragment - codec.sealedSize(0)
	for maxBody > 0 && codec.sealedSize(maxBody+fragmentHeaderSize) > l.endpoint.cfg.Fragment {
		maxBody--
	}
	if p.size() <= maxBody {
		p.pushHead(0, 0, 0, 0) // the fragment header of a whole payload
		sealed, err := codec.seal(b.slot(n), p)
		b.packets[n] = sealed
		return 1, err
	}
	b.framed = p.appendTo(b.framed[:0])
	return l.packFragments(b, n, codec, fragmentSize(len(b.framed), maxBody))
}

// packFragments seals b.framed in fragments of size bytes into the slots from n on, and returns the number of packets.
// A size of 0 means that the payload needs too many fragments.
func (l *link) packFragments(b *sendBuffer, n int, codec sealer, size int) (int, error) {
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
		sealed, err := codec.seal(b.slot(n+made), &b.plain)
		if err != nil {
			return made, err
		}
		b.packets[n+made] = sealed
	}
	return made, nil
}
