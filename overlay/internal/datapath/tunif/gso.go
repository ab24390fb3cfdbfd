package tunif

import "encoding/binary"

// GSO says how to turn a packet from the interface into complete IP packets. With offloads, the kernel leaves two jobs to
// the reader: splitting a long packet into segments, and computing the transport checksum. The zero value is for a
// packet that needs neither.
type GSO struct {
	Segment  int // bytes after the headers in each segment but the last; 0: one segment
	headers  int // bytes that each segment repeats; 0: the segments are whole packets
	ipLen    int // length of the IP header
	checksum int // offset of the transport checksum in the packet; 0: the checksum is complete
}

// Sizes and protocol numbers of IP: RFC 791, section 3.1; RFC 8200, section 3.
const (
	ipv4Header  = 20
	ipv6Header  = 40
	maxPacket   = 65535
	protocolTCP = 6
	protocolUDP = 17
)

// Header sizes, field offsets and flags of TCP (RFC 9293, section 3.1) and UDP.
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

// CopySegment writes segment i to out, whose length must be SegmentSize. It leaves the packet unchanged, so that several
// goroutines can cut one packet.
func (g GSO) CopySegment(out, packet []byte, i int) {
	copy(out, packet[:g.headers])
	copy(out[g.headers:], packet[g.headers+i*g.Segment:])
	g.finish(out, packet, i)
}

// CutInPlace returns segment i without a copy of its payload. The headers overwrite the end of segment i-1, which the
// caller must own and no longer need. The result is nil if there is no room for the headers.
func (g GSO) CutInPlace(packet []byte, i int) []byte {
	// Segment 0 is never cut in place, because the other segments copy their headers from there.
	if i == 0 || g.Segment < g.headers {
		return nil
	}
	segment := packet[i*g.Segment:][:g.SegmentSize(packet, i)]
	copy(segment, packet[:g.headers])
	g.finish(segment, packet, i)
	return segment
}

// finish completes the headers in b, which is segment i of packet: lengths, IPv4 identification, TCP sequence number and
// flags, and checksums.
func (g GSO) finish(b, packet []byte, i int) {
	if g.checksum == 0 { // The kernel has passed a complete packet.
		return
	}
	transport := b[g.ipLen:]
	if g.headers == 0 { // Only the checksum is missing. Its field has the sum of the pseudo header.
		binary.NativeEndian.PutUint16(b[g.checksum:], complement(sum(transport, 0)))
		return
	}
	if b[0]>>4 == 4 {
		binary.BigEndian.PutUint16(b[2:], uint16(len(b)))                           // total length
		binary.BigEndian.PutUint16(b[4:], binary.BigEndian.Uint16(b[4:])+uint16(i)) // identification
		b[10], b[11] = 0, 0                                                         // header checksum
		binary.NativeEndian.PutUint16(b[10:], ^fold(sum(b[:g.ipLen], 0)))
	} else {
		binary.BigEndian.PutUint16(b[4:], uint16(len(b)-ipv6Header)) // payload length
	}
	protocol := byte(protocolUDP)
	if g.checksum-g.ipLen == tcpChecksum { // The offset of the checksum tells TCP from UDP.
		protocol = protocolTCP
		sequence := binary.BigEndian.Uint32(transport[4:]) + uint32(i*g.Segment)
		binary.BigEndian.PutUint32(transport[4:], sequence)
		isLast := i*g.Segment+len(b) >= len(packet)
		if !isLast {
			transport[tcpFlags] &^= flagPush | flagFin
		}
	} else {
		binary.BigEndian.PutUint16(transport[4:], uint16(len(transport))) // UDP length
	}
	b[g.checksum], b[g.checksum+1] = 0, 0
	binary.NativeEndian.PutUint16(b[g.checksum:], complement(sum(transport, pseudoHeaderSum(b, g.ipLen, protocol))))
}

// complement returns the transport checksum for a sum. It returns 0xffff instead of 0, because in UDP 0 means that there
// is no checksum (RFC 768). For TCP, the two values are equivalent.
func complement(ac uint64) uint16 {
	if c := ^fold(ac); c != 0 {
		return c
	}
	return 0xffff
}
