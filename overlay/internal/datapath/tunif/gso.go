package tunif

import "encoding/binary"

// GSO says how a packet of the interface is segmented. The zero value is for a packet that is complete.
type GSO struct {
	Segment  int // bytes after the headers in each segment but the last; 0: one segment
	headers  int // bytes that each segment repeats; 0: the segments are whole packets
	ip       int // length of the IP header
	checksum int // offset of the transport checksum; 0: it is complete
}

// Sizes and protocol numbers of IP: RFC 791, section 3.1; RFC 8200, section 3.
const (
	ipv4Header  = 20
	ipv6Header  = 40
	maxPacket   = 65535
	protocolTCP = 6
	protocolUDP = 17
)

// Flags of TCP (RFC 9293, section 3.1) and where they are.
const (
	tcpHeader   = 20
	tcpFlags    = 13
	tcpChecksum = 16
	flagFin     = 0x01
	flagPush    = 0x08
	flagAck     = 0x10
	udpHeader   = 8
	udpChecksum = 6
)

// Segments returns the number of segments of a packet.
func (g GSO) Segments(packet []byte) int {
	if g.Segment == 0 {
		return 1
	}
	return (len(packet) - g.headers + g.Segment - 1) / g.Segment
}

// SegmentSize returns the length of segment i as an IP packet.
func (g GSO) SegmentSize(packet []byte, i int) int {
	if g.Segment == 0 {
		return len(packet)
	}
	return min(g.headers+g.Segment, len(packet)-i*g.Segment)
}

// Cut writes segment i to out, which has its size. It leaves the packet unchanged, so that several
// goroutines can cut one packet.
func (g GSO) Cut(out, packet []byte, i int) {
	copy(out, packet[:g.headers])
	copy(out[g.headers:], packet[g.headers+i*g.Segment:])
	g.finish(out, packet, i)
}

// CutInPlace returns segment i without a copy of its payload. The headers overwrite the end of segment i-1, which the
// caller must own and no longer need. The result is nil if there is no room for the headers.
func (g GSO) CutInPlace(packet []byte, i int) []byte {
	if i == 0 || g.Segment < g.headers {
		return nil
	}
	segment := packet[i*g.Segment:][:g.SegmentSize(packet, i)]
	copy(segment, packet[:g.headers])
	g.finish(segment, packet, i)
	return segment
}

// finish completes the headers of segment i.
func (g GSO) finish(b, packet []byte, i int) {
	if g.checksum == 0 {
		return
	}
	t := b[g.ip:]
	if g.headers == 0 { // the sum of the pseudo header is there already
		binary.NativeEndian.PutUint16(b[g.checksum:], complement(sum(t, 0)))
		return
	}
	if b[0]>>4 == 4 {
		binary.BigEndian.PutUint16(b[2:], uint16(len(b)))
		binary.BigEndian.PutUint16(b[4:], binary.BigEndian.Uint16(b[4:])+uint16(i))
		b[10], b[11] = 0, 0
		binary.NativeEndian.PutUint16(b[10:], ^fold(sum(b[:g.ip], 0)))
	} else {
		binary.BigEndian.PutUint16(b[4:], uint16(len(b)-ipv6Header))
	}
	protocol := byte(protocolUDP)
	if g.checksum-g.ip == tcpChecksum {
		protocol = protocolTCP
		binary.BigEndian.PutUint32(t[4:], binary.BigEndian.Uint32(t[4:])+uint32(i*g.Segment))
		if i*g.Segment+len(b) < len(packet) {
			t[tcpFlags] &^= flagPush | flagFin
		}
	} else {
		binary.BigEndian.PutUint16(t[4:], uint16(len(t)))
	}
	b[g.checksum], b[g.checksum+1] = 0, 0
	binary.NativeEndian.PutUint16(b[g.checksum:], complement(sum(t, pseudoOf(b, g.ip, protocol))))
}

// complement is the checksum of a sum. UDP writes 0 as its complement, because 0
// says that there is none; for TCP both are the same (RFC 768).
func complement(ac uint64) uint16 {
	if c := ^fold(ac); c != 0 {
		return c
	}
	return 0xffff
}
