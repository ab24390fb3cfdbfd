package link

import (
	"encoding/binary"
	"sync"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// Hosts learn to send what a path bears, but none goes below 1,280 bytes in IPv6: a link that
// bears less has to cut and join packets itself (RFC 8200, section 5). Fragments of IP would
// not do, for the paths that swallow long packets do not say so, and NATs lose fragments.
//
//	0      1         2                10        18       20       21      22
//	+------+---------+-----------------+---------+--------+--------+-------+------
//	| 0xA1 | version |   mesh tag[8]   | name[8] | length | number | count | …
//	+------+---------+-----------------+---------+--------+--------+-------+------
//
// The name is the end of the packet, a part of WireGuard's seal. Nothing here is trusted:
// WireGuard judges what was joined.
const (
	typePiece = 0xA1

	pieceNameLen  = 8
	pieceLengthAt = headerLen + pieceNameLen
	pieceNumberAt = pieceLengthAt + 2
	pieceCountAt  = pieceNumberAt + 1
	pieceAt       = pieceCountAt + 1

	maxPieces = 16
	// maxJoining is how many packets may lack pieces at a time. Those of one follow each
	// other at once.
	maxJoining = 64
)

// SetFits says how long datagrams on the path of a peer may be, in bytes: longer packets are
// sent in pieces, which the peer must know. 0: none are. Safe for concurrent use.
func (p *Port) SetFits(id trust.GatewayID, size int) {
	if size > 0 {
		size = min(max(size, longPacket), MaxProbe)
	}
	if pe := p.peer(id); pe != nil {
		pe.endpoint.fits.Store(int32(size)) //nolint:gosec // bounded above
	}
}

// pieceOf is where a piece lies in its packet.
func pieceOf(length, number, count int) (from, to int) {
	return length * number / count, length * (number + 1) / count
}

// sendPieces sends packets, those in pieces that are longer than fits.
func (p *Port) sendPieces(bufs [][]byte, fits int, to conn.Endpoint) error {
	e := manyEnvelopes.Get().(*envelopes)
	defer e.put()
	for _, b := range bufs {
		if len(b) <= fits || len(b) > MaxProbe {
			e.list = append(e.list, b)
			continue
		}
		count := (len(b)-1)/(fits-pieceAt) + 1
		for number := range count {
			start := len(e.data)
			e.data = append(e.data, make([]byte, headerLen)...)
			e.data = append(e.data, b[len(b)-pieceNameLen:]...)
			e.data = binary.BigEndian.AppendUint16(e.data, uint16(len(b))) //nolint:gosec // at most MaxProbe
			from, until := pieceOf(len(b), number, count)
			e.data = append(append(e.data, byte(number), byte(count)), b[from:until]...)
			d := e.data[start:len(e.data):len(e.data)]
			begin(d, typePiece)
			p.tags.put(d[:pieceAt])
			e.list = append(e.list, d)
		}
	}
	for rest := e.list; len(rest) > 0; {
		n := min(len(rest), p.batch)
		if err := p.sock.send(rest[:n], to); err != nil {
			return err
		}
		rest = rest[n:]
	}
	return nil
}

// joiner has the packets that lack pieces. A new one takes the place of an old one.
type joiner struct {
	mu    sync.Mutex // guards slots
	slots [maxJoining]joining
}

type joining struct {
	name    uint64
	count   int
	missing uint32 // a bit for each piece
	packet  []byte
}

// join takes a piece. If it was the last of a packet of WireGuard, that is written to into,
// where the piece may lie, and its size is returned.
func (p *Port) join(piece, into []byte) int {
	c := &p.counters
	if !p.headed(piece, pieceAt) {
		return 0
	}
	name, length := binary.BigEndian.Uint64(piece[headerLen:]), int(binary.BigEndian.Uint16(piece[pieceLengthAt:]))
	number, count := int(piece[pieceNumberAt]), int(piece[pieceCountAt])
	if number >= count || count > maxPieces || length > min(MaxProbe, len(into)) {
		c.format.Add(1)
		return 0
	}
	from, to := pieceOf(length, number, count)
	if len(piece)-pieceAt != to-from {
		c.format.Add(1)
		return 0
	}
	p.joiner.mu.Lock()
	defer p.joiner.mu.Unlock()
	s := &p.joiner.slots[name%maxJoining]
	if s.missing == 0 || s.name != name || s.count != count || len(s.packet) != length {
		if s.missing != 0 {
			c.incomplete.Add(1)
		}
		*s = joining{name, count, 1<<count - 1, append(s.packet[:0], make([]byte, length)...)}
	}
	copy(s.packet[from:], piece[pieceAt:])
	if s.missing &^= 1 << number; s.missing != 0 {
		return 0
	}
	if !isWireGuard(s.packet) {
		c.format.Add(1)
		return 0
	}
	return copy(into, s.packet)
}
