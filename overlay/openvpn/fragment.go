package openvpn

import (
	"encoding/binary"
	"slices"
	"time"
)

// With --fragment, OpenVPN splits a payload that is too large for one datagram, and encrypts each fragment as its own
// data packet. Fragments may arrive in any order. All fragments but the last have the same size, so the receiver
// places each fragment at the offset index × size. No fragment is retransmitted; an incomplete payload expires.

// fragmentHeader is the header of 4 bytes that --fragment puts before every payload, also before a whole payload.
// Its fields are, from the lowest bit up:
//
//	type (2) | sequence (8) | index (5) | size in units of 4 (14) | 0 (3)
//
// The size is the length of each fragment but the last. Only the header of the last fragment has the size, because the
// receiver cannot tell the size from the length of that fragment.
type fragmentHeader struct {
	kind  uint8 // fragmentWhole, fragmentMore or fragmentLast
	seq   uint8 // the same in all fragments of one payload
	index uint8 // the position of the fragment in its payload
	size  int   // in bytes
}

const (
	fragmentWhole = 0
	fragmentMore  = 1 // not the last
	fragmentLast  = 2

	fragmentHeaderSize = 4
	maxFragments       = 32
	// maxPartial and partialLife bound the payloads that wait for fragments, as in OpenVPN.
	maxPartial  = 25
	partialLife = 10 * time.Second
)

func (h fragmentHeader) encode() [fragmentHeaderSize]byte {
	v := uint32(h.kind) | uint32(h.seq)<<2 | uint32(h.index)<<10 | uint32(h.size/4)<<15
	return [4]byte{byte(v >> 24), byte(v >> 16), byte(v >> 8), byte(v)}
}

func decodeFragmentHeader(payload []byte) (fragmentHeader, error) {
	if len(payload) < fragmentHeaderSize {
		return fragmentHeader{}, ReasonFragment
	}
	v := binary.BigEndian.Uint32(payload)
	h := fragmentHeader{kind: uint8(v & 3), seq: uint8(v >> 2), index: uint8(v >> 10 & 31), size: int(v>>15&(1<<14-1)) * 4}
	switch {
	case h.kind == fragmentWhole && v&0xff != 0, h.kind > fragmentLast:
		return fragmentHeader{}, ReasonFragment
	case h.kind == fragmentLast && h.size == 0:
		return fragmentHeader{}, ReasonFragment
	}
	return h, nil
}

// reassembler puts fragmented payloads together. Its memory is bounded by
// maxPartial payloads of at most max bytes.
type reassembler struct {
	max      int
	partials []*partial // oldest first
	// lost counts the incomplete payloads that were discarded. The caller reads and resets it.
	lost uint64
}

// partial is one payload of which some fragments arrived.
type partial struct {
	seq   uint8
	since time.Time // when the first fragment arrived
	have  uint32    // bit i is set if the fragment with index i has arrived
	count int       // the number of fragments; 0 while the last fragment is missing
	size  int       // the size of each fragment but the last
	data  []byte    // the payload, with gaps for the missing fragments
}

// add takes one payload with its fragment header. It returns the whole payload, or nil while fragments are missing.
// A reassembled payload has its own memory, and an unfragmented payload lies within the argument.
func (r *reassembler) add(payload []byte, now time.Time) ([]byte, error) {
	h, err := decodeFragmentHeader(payload)
	if err != nil {
		return nil, err
	}
	body := payload[fragmentHeaderSize:]
	if h.kind == fragmentWhole {
		return body, nil
	}
	r.expire(now)
	size := len(body)
	if h.kind == fragmentLast {
		size = h.size
	}
	end := int(h.index)*size + len(body)
	validSize := size != 0 && size%4 == 0
	validBody := len(body) != 0 && len(body) <= size
	if !validSize || !validBody || end > r.max {
		return nil, ReasonFragment
	}
	p := r.find(h, size, now)
	p.store(h, body, end)
	// The payload is complete if the last fragment has revealed the count, and the lowest count bits of have are set.
	complete := p.count != 0 && p.have == 1<<p.count-1
	if !complete {
		return nil, nil
	}
	r.drop(p)
	return p.data, nil
}

// find returns the partial payload of a fragment, and creates it if necessary. If the payload with that sequence number
// does not fit the fragment, the number has wrapped around, and find discards that payload. If the list is full, find
// discards the oldest payload.
func (r *reassembler) find(h fragmentHeader, size int, now time.Time) *partial {
	at := slices.IndexFunc(r.partials, func(p *partial) bool { return p.seq == h.seq })
	if at >= 0 && r.partials[at].fits(h, size) {
		return r.partials[at]
	}
	if at < 0 && len(r.partials) == maxPartial {
		at = 0
	}
	if at >= 0 {
		r.lost++
		r.drop(r.partials[at])
	}
	p := &partial{seq: h.seq, size: size, since: now}
	r.partials = append(r.partials, p)
	return p
}

// fits reports whether a fragment can belong to p: its size matches, it is no duplicate, and the last fragment has the
// highest index.
func (p *partial) fits(h fragmentHeader, size int) bool {
	isDuplicate := p.have>>h.index&1 == 1
	if p.size != size || isDuplicate {
		return false
	}
	if h.kind == fragmentLast {
		return p.count == 0 && p.have>>h.index == 0 // there is no other last fragment, and no fragment with a higher index
	}
	return p.count == 0 || int(h.index) < p.count-1
}

// store copies a fragment into the payload. end is the offset at which the fragment ends.
func (p *partial) store(h fragmentHeader, body []byte, end int) {
	if end > len(p.data) {
		p.data = append(p.data, make([]byte, end-len(p.data))...)
	}
	copy(p.data[end-len(body):], body)
	p.have |= 1 << h.index
	if h.kind == fragmentLast {
		p.count = int(h.index) + 1
	}
}

// expire discards the payloads that have waited longer than partialLife.
func (r *reassembler) expire(now time.Time) {
	for len(r.partials) > 0 && now.Sub(r.partials[0].since) > partialLife {
		r.lost++
		r.drop(r.partials[0])
	}
}

func (r *reassembler) drop(p *partial) {
	r.partials = slices.DeleteFunc(r.partials, func(q *partial) bool { return p == q })
}

// fragmentSize returns the size of each fragment but the last, for a payload of n bytes. The size is a multiple of 4, is
// at most limit, and spreads the payload evenly. It is 0 if maxFragments fragments are not enough.
func fragmentSize(n, limit int) int {
	limit &^= 3 // round down to a multiple of 4
	if limit <= 0 {
		return 0
	}
	count := (n + limit - 1) / limit
	if count > maxFragments {
		return 0
	}
	evenShare := (n + count - 1) / count
	return (evenShare + 3) &^ 3 // round up to a multiple of 4
}
