package probe

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash"
	"net/netip"
	"sync"
)

// packet is a datagram between agents. The columns are the offset and the length in bytes, and numbers are in network order:
//
//	 0  4  magic "kip1"
//	 4  1  kind
//	 5  1  TTL with which the request arrived (answers)
//	 6  2  index of the sender
//	 8  2  index of the receiver
//	10  2  length of the IP packet that is tested (kindSize, kindSizeAck)
//	12  8  ID of the run
//	20  4  sequence number of the request
//	24  4  how many requests of the run had arrived (answers)
//	28  8  clock of the asking host when it sent the request
//	36  8  clock of the answering host when the request arrived
//	44  8  clock of the answering host when it sent the answer
//	52 16  source address of the request (answers)
//	68  2  length of the padding
//	70  2  zero
//	72 16  first half of the HMAC-SHA256 of all other bytes, with the pair's key
//	88  …  padding: zeros
//
// A field that is marked (answers) is set only in an answer. Clocks are the kernels' CLOCK_REALTIME in nanoseconds.
// Sender, receiver and kind are authenticated, so a datagram cannot be reflected to its sender as a reply, or redirected
// to a third host.
type packet struct {
	kind     packetKind
	ttl      uint8
	from, to uint16
	size     uint16
	run      uint64
	seq      uint32
	count    uint32     // how many requests of the run had arrived
	sent     int64      // when the request was sent
	arrived  int64      // when the request arrived
	answered int64      // when the answer was sent
	seen     netip.Addr // the source address of the request
	padding  int        // bytes after the MAC
}

type packetKind uint8

const (
	kindEcho packetKind = 1 + iota
	kindEchoReply
	kindSize // a path MTU probe
	kindSizeAck
)

const (
	packetMagic   = "kip1"
	paddingOffset = 68
	macOffset     = 72
	macLen        = 16                 // half of SHA-256: RFC 2104, section 5
	packetLen     = macOffset + macLen // the length of a datagram without padding
)

const udpHeader = 8 // bytes

// headersFor returns the length of the IP and UDP headers of a datagram for an address.
func headersFor(addr netip.Addr) int {
	if addr.Unmap().Is4() {
		return 20 + udpHeader
	}
	return 40 + udpHeader
}

// pairKey authenticates what passes between two agents. It is safe for
// concurrent use.
type pairKey struct {
	mu  sync.Mutex // guards mac and sum
	mac hash.Hash
	sum [sha256.Size]byte
}

func newPairKey(key []byte) *pairKey { return &pairKey{mac: hmac.New(sha256.New, key)} }

// tag computes the MAC over parts.
func (k *pairKey) tag(parts ...[]byte) (tag [macLen]byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mac.Reset()
	for _, p := range parts {
		k.mac.Write(p)
	}
	copy(tag[:], k.mac.Sum(k.sum[:0]))
	return tag
}

// derivePairKey derives the key of two agents from the secret of their Group. The order of the indexes does not matter.
func derivePairKey(secret []byte, a, b uint16) []byte {
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte("kubeinit probe pair"))
	mac.Write(binary.BigEndian.AppendUint16(nil, min(a, b)))
	mac.Write(binary.BigEndian.AppendUint16(nil, max(a, b)))
	return mac.Sum(nil)
}

// append appends the encoded datagram, with its MAC and its padding, to b.
func (p *packet) append(b []byte, key *pairKey) []byte {
	start := len(b)
	b = append(b, packetMagic...)
	b = append(b, byte(p.kind), p.ttl)
	b = binary.BigEndian.AppendUint16(b, p.from)
	b = binary.BigEndian.AppendUint16(b, p.to)
	b = binary.BigEndian.AppendUint16(b, p.size)
	b = binary.BigEndian.AppendUint64(b, p.run)
	b = binary.BigEndian.AppendUint32(b, p.seq)
	b = binary.BigEndian.AppendUint32(b, p.count)
	b = binary.BigEndian.AppendUint64(b, uint64(p.sent))
	b = binary.BigEndian.AppendUint64(b, uint64(p.arrived))
	b = binary.BigEndian.AppendUint64(b, uint64(p.answered))
	seen := netip.IPv6Unspecified().As16()
	if p.seen.IsValid() {
		seen = p.seen.As16()
	}
	b = append(b, seen[:]...)
	b = binary.BigEndian.AppendUint16(b, uint16(p.padding))
	b = append(b, 0, 0)
	// The MAC also covers the padding that follows it. So both are appended as zeros, and the MAC is then filled in.
	b = append(b, make([]byte, macLen+p.padding)...)
	encoded := b[start:]
	tag := key.tag(encoded[:macOffset], encoded[packetLen:])
	copy(encoded[macOffset:], tag[:])
	return b
}

var errForeign = errors.New("not a datagram of this run")

// parsePacket decodes and authenticates a datagram for the agent with the index self. keys returns the key for a sender,
// or nil if the sender is unknown. The only error is errForeign.
func parsePacket(b []byte, self uint16, keys func(from uint16) *pairKey) (packet, error) {
	if len(b) < packetLen || string(b[:4]) != packetMagic {
		return packet{}, errForeign
	}
	p := packet{
		kind:     packetKind(b[4]),
		ttl:      b[5],
		from:     binary.BigEndian.Uint16(b[6:]),
		to:       binary.BigEndian.Uint16(b[8:]),
		size:     binary.BigEndian.Uint16(b[10:]),
		run:      binary.BigEndian.Uint64(b[12:]),
		seq:      binary.BigEndian.Uint32(b[20:]),
		count:    binary.BigEndian.Uint32(b[24:]),
		sent:     int64(binary.BigEndian.Uint64(b[28:])),
		arrived:  int64(binary.BigEndian.Uint64(b[36:])),
		answered: int64(binary.BigEndian.Uint64(b[44:])),
		padding:  len(b) - packetLen,
	}
	if seen := netip.AddrFrom16([16]byte(b[52:68])).Unmap(); !seen.IsUnspecified() {
		p.seen = seen
	}
	if p.to != self || p.kind < kindEcho || p.kind > kindSizeAck {
		return packet{}, errForeign
	}
	key := keys(p.from)
	if key == nil {
		return packet{}, errForeign
	}
	tag := key.tag(b[:macOffset], b[packetLen:])
	if !hmac.Equal(tag[:], b[macOffset:packetLen]) {
		return packet{}, errForeign
	}
	return p, nil
}
