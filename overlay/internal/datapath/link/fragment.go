package link

import (
	"encoding/binary"
	"sync"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// On a path with a very small MTU, the Port splits a WireGuard packet into fragments, and the peer's Port reassembles them.
//
// Hosts adapt to the path MTU, but never below 1,280 bytes in IPv6: a link with a smaller MTU must
// fragment and reassemble packets itself (RFC 8200, section 5). IP fragmentation would not do: MTU
// black holes send no ICMP, and NATs drop IP fragments.
//
//	0      1         2                10        18       20       21      22
//	+------+---------+-----------------+---------+--------+--------+-------+------
//	| 0xA1 | version |   mesh tag[8]   | name[8] | length | number | count | …
//	+------+---------+-----------------+---------+--------+--------+-------+------
//
// The name identifies the packet. It is the packet's last 8 bytes, which are a part of WireGuard's authentication tag.
// length is that of the whole packet, number is the index of this fragment, and count is the number of fragments.
// Nothing here is trusted: WireGuard authenticates the reassembled packet.
const (
	typeFragment = 0xA1

	fragmentNameLen  = 8
	fragmentLengthAt = headerLen + fragmentNameLen
	fragmentNumberAt = fragmentLengthAt + 2
	fragmentCountAt  = fragmentNumberAt + 1
	fragmentAt       = fragmentCountAt + 1

	maxFragments = 16
	// maxReassemblies is how many packets may be incomplete at a time. The fragments of one packet are
	// sent back to back.
	maxReassemblies = 64
)

// SetFragmentSize sets the longest datagram on the path of a peer, in bytes. Longer packets are fragmented,
// which the peer must support. 0 turns fragmentation off. Safe for concurrent use.
func (p *Port) SetFragmentSize(id trust.GatewayID, size int) {
	if size > 0 {
		size = min(max(size, longPacket), MaxProbe) // the range of sizes that MTU probes measure
	}
	if pe := p.peer(id); pe != nil {
		pe.endpoint.fragmentSize.Store(int32(size)) // bounded above
	}
}

// fragmentBounds is the range of a fragment in its packet. All fragments of a packet have about the same size, so the
// header needs no offset.
func fragmentBounds(length, number, count int) (from, to int) {
	return length * number / count, length * (number + 1) / count
}

// sendFragmented sends packets, and fragments those that are longer than fits. A packet counts as taken if the socket has
// taken all its fragments. The datagrams are not ECN-capable, because reassembly would lose a mark.
func (p *Port) sendFragmented(bufs [][]byte, fits int, to conn.Endpoint, o udp.Options) (udp.Result, error) {
	e := relayBatches.Get().(*relayBatch) // only for its buffers: data has the fragments, and list has the datagrams to send
	defer e.recycle()
	for _, b := range bufs {
		count := fragmentCount(len(b), fits)
		if count == 1 {
			e.list = append(e.list, b)
			continue
		}
		for number := range count {
			start := len(e.data)
			e.data = append(e.data, make([]byte, headerLen)...)
			e.data = append(e.data, b[len(b)-fragmentNameLen:]...)
			e.data = binary.BigEndian.AppendUint16(e.data, uint16(len(b))) // at most MaxProbe
			from, until := fragmentBounds(len(b), number, count)
			e.data = append(e.data, byte(number), byte(count))
			e.data = append(e.data, b[from:until]...)
			d := e.data[start:len(e.data):len(e.data)]
			writeHeader(d, typeFragment)
			p.tags.put(d[:fragmentAt])
			e.list = append(e.list, d)
		}
	}
	o.TOS &^= udp.ECNMask
	fragments, err := p.sock.write(e.list, to, o)
	// Convert the result from fragments to packets: count the leading packets whose fragments were all taken.
	var r udp.Result
	for _, b := range bufs {
		fragments.Taken -= fragmentCount(len(b), fits)
		if fragments.Taken >= 0 {
			r.Taken++
		}
	}
	r.Lost = min(fragments.Lost, r.Taken)
	return r, err
}

// fragmentCount is the number of datagrams that a packet is sent in. A packet above MaxProbe stays whole, because the
// receiver would not reassemble it.
func fragmentCount(length, fits int) int {
	if length <= fits || length > MaxProbe {
		return 1
	}
	return (length-1)/(fits-fragmentAt) + 1
}

// reassembler holds incomplete packets. The name of a packet selects its slot, and a new packet evicts the slot's old packet.
type reassembler struct {
	mu    sync.Mutex // guards slots
	slots [maxReassemblies]reassembly
}

// reassembly is one packet whose fragments are arriving.
type reassembly struct {
	name    uint64
	count   int    // the number of fragments
	missing uint32 // a bit for each fragment that has not arrived; 0 if the slot is free
	packet  []byte
}

// reassemble stores a fragment. If the fragment completes a WireGuard packet, reassemble copies the packet to into and
// returns its size; otherwise it returns 0. into may overlap the fragment.
func (p *Port) reassemble(fragment, into []byte) int {
	c := &p.counters
	if !p.checkHeader(fragment, fragmentAt) {
		return 0
	}
	name := binary.BigEndian.Uint64(fragment[headerLen:])
	length := int(binary.BigEndian.Uint16(fragment[fragmentLengthAt:]))
	number := int(fragment[fragmentNumberAt])
	count := int(fragment[fragmentCountAt])
	if number >= count || count > maxFragments || length > min(MaxProbe, len(into)) {
		c.format.Add(1)
		return 0
	}
	from, to := fragmentBounds(length, number, count)
	if len(fragment)-fragmentAt != to-from {
		c.format.Add(1)
		return 0
	}
	p.reassembler.mu.Lock()
	defer p.reassembler.mu.Unlock()
	s := &p.reassembler.slots[name%maxReassemblies]
	inProgress := s.missing != 0
	samePacket := inProgress && s.name == name && s.count == count && len(s.packet) == length
	if !samePacket {
		if inProgress {
			c.incomplete.Add(1)
		}
		*s = reassembly{name: name, count: count, missing: 1<<count - 1, packet: append(s.packet[:0], make([]byte, length)...)}
	}
	copy(s.packet[from:], fragment[fragmentAt:])
	s.missing &^= 1 << number
	if s.missing != 0 {
		return 0
	}
	if !isWireGuard(s.packet) {
		c.format.Add(1)
		return 0
	}
	return copy(into, s.packet)
}
