package natbox

import (
	"encoding/binary"
	"net/netip"
)

// packet is an IPv4 packet (RFC 791, section 3.1) whose bytes are the caller's. Its setters rewrite these bytes in place,
// and adjust each checksum that covers the changed bytes.
type packet struct{ header, body []byte }

// Offsets in the header.
const (
	lengthAt, idAt, flagsAt = 2, 4, 6
	protocolAt, sumAt       = 9, 10
	fromAt, toAt            = 12, 16
	headerLength            = 20
)

// Types of ICMP messages (RFC 792).
const (
	echoReply, echoRequest                              = 0, 8
	unreachable, quench, timeExceeded, parameterProblem = 3, 4, 11, 12
)

// minTransport is how many bytes of the transport header are always present, even in a first fragment or in a packet that
// is embedded in an ICMP error. These bytes contain the ports. An ICMP header has the same length.
const minTransport = 8

// parse splits a whole IPv4 packet into its header and its body. It returns false for a malformed or truncated packet.
func parse(raw []byte) (packet, bool) {
	p, ok := parseHead(raw)
	if !ok {
		return packet{}, false
	}
	length := int(binary.BigEndian.Uint16(raw[lengthAt:]))
	if length < len(p.header) || length > len(raw) {
		return packet{}, false
	}
	p.body = raw[len(p.header):length]
	return p, true
}

// parseHead is parse for a packet that may be truncated: it ignores the total length in the header.
func parseHead(raw []byte) (packet, bool) {
	// The first byte has the IP version in its upper half, and the header length in 32-bit words in its lower half.
	if len(raw) < headerLength || raw[0]>>4 != 4 {
		return packet{}, false
	}
	n := int(raw[0]&15) * 4
	if n < headerLength || n > len(raw) {
		return packet{}, false
	}
	return packet{raw[:n], raw[n:]}, true
}

func (p packet) protocol() Protocol     { return Protocol(p.header[protocolAt]) }
func (p packet) fragmentOffset() uint16 { return binary.BigEndian.Uint16(p.header[flagsAt:]) & 0x1fff }
func (p packet) moreFragments() bool    { return p.header[flagsAt]&0x20 != 0 }

func (p packet) fragmentKey() fragmentKey {
	return fragmentKey{p.protocol(), p.address(fromAt), p.address(toAt), binary.BigEndian.Uint16(p.header[idAt:])}
}

func (p packet) address(at int) netip.Addr { return netip.AddrFrom4([4]byte(p.header[at : at+4])) }

// isICMPError reports whether the packet is an ICMP error, which embeds the beginning of the packet that caused it.
func (p packet) isICMPError() bool {
	if p.protocol() != ICMP || len(p.body) == 0 {
		return false
	}
	switch p.body[0] {
	case unreachable, quench, timeExceeded, parameterProblem:
		return true
	}
	return false
}

// embedded returns the packet that is embedded in an ICMP error, and the flow of that packet. It returns false if the
// error is damaged or fragmented, or if the embedded packet has no flow.
func (p packet) embedded() (packet, Flow, bool) {
	// With a correct checksum, the sum of the whole message is 0xffff.
	if len(p.body) < minTransport || p.moreFragments() || sum(p.body) != 0xffff {
		return packet{}, Flow{}, false
	}
	inner, ok := parseHead(p.body[minTransport:])
	if !ok || inner.fragmentOffset() > 0 {
		return packet{}, Flow{}, false
	}
	f, ok := inner.flow()
	return inner, f, ok
}

// flow returns the flow of a TCP, UDP or ICMP echo packet, and false for any other packet. In the flow of an echo, the
// identifier is the port of the host that asks, and the host that replies has the port zero.
func (p packet) flow() (Flow, bool) {
	if len(p.body) < minTransport {
		return Flow{}, false
	}
	from, to := binary.BigEndian.Uint16(p.body), binary.BigEndian.Uint16(p.body[2:])
	switch p.protocol() {
	case TCP, UDP: // Both headers begin with the two ports.
	case ICMP:
		id := binary.BigEndian.Uint16(p.body[4:])
		switch p.body[0] {
		case echoRequest:
			from, to = id, 0
		case echoReply:
			from, to = 0, id
		default:
			return Flow{}, false
		}
	default:
		return Flow{}, false
	}
	return Flow{p.protocol(), netip.AddrPortFrom(p.address(fromAt), from), netip.AddrPortFrom(p.address(toAt), to)}, true
}

// setFlow rewrites the addresses and ports of a packet that has a flow, and adjusts the checksums.
func (p packet) setFlow(f Flow) {
	p.setAddress(fromAt, f.From.Addr())
	p.setAddress(toAt, f.To.Addr())
	if p.protocol() != ICMP {
		p.setPort(0, f.From.Port())
		p.setPort(2, f.To.Port())
		return
	}
	p.setPort(4, f.From.Port()|f.To.Port()) // the identifier of an echo; one of the two ports is zero
}

// setAddress rewrites the address at an offset of the header, and adjusts the checksums.
func (p packet) setAddress(at int, a netip.Addr) {
	was, is := [4]byte(p.header[at:at+4]), a.As4()
	copy(p.header[at:], is[:])
	adjust(p.header[sumAt:], was[:], is[:])
	if p.fragmentOffset() == 0 && p.protocol() != ICMP { // The checksums of TCP and UDP cover the addresses.
		p.adjustBody(was[:], is[:])
	}
}

// setPort rewrites the port at an offset of the body, and adjusts the checksum.
func (p packet) setPort(at int, port uint16) {
	was := [2]byte(p.body[at : at+2])
	binary.BigEndian.PutUint16(p.body[at:], port)
	p.adjustBody(was[:], p.body[at:at+2])
}

// adjustBody adjusts the checksum of the transport protocol, if the packet has that checksum. was and is are the old and
// the new value of the bytes that have changed.
func (p packet) adjustBody(was, is []byte) {
	at := 2 // the offset of the checksum, here for ICMP
	switch p.protocol() {
	case UDP:
		at = 6
	case TCP:
		at = 16
	}
	if len(p.body) < at+2 {
		return // A packet that is embedded in an ICMP error may end before its checksum.
	}
	field := p.body[at : at+2]
	if p.protocol() != UDP {
		adjust(field, was, is)
		return
	}
	// In UDP, zero means that the datagram has no checksum, and a checksum of zero is sent as 0xffff (RFC 768).
	if binary.BigEndian.Uint16(field) == 0 {
		return
	}
	adjust(field, was, is)
	if binary.BigEndian.Uint16(field) == 0 {
		binary.BigEndian.PutUint16(field, 0xffff)
	}
}

// setICMPChecksum computes the checksum of an ICMP message from scratch.
func (p packet) setICMPChecksum() {
	p.body[2], p.body[3] = 0, 0
	binary.BigEndian.PutUint16(p.body[2:], ^sum(p.body))
}

// adjust updates the checksum in field after a change of some bytes that it covers. was and is are the old and the new
// value of those bytes (RFC 1624, equation 3).
func adjust(field, was, is []byte) {
	s := uint32(^binary.BigEndian.Uint16(field))
	for i := 0; i < len(was); i += 2 {
		s += uint32(^binary.BigEndian.Uint16(was[i:])) + uint32(binary.BigEndian.Uint16(is[i:]))
	}
	binary.BigEndian.PutUint16(field, ^fold(s))
}

// sum is the one's complement sum of RFC 1071.
func sum(b []byte) uint16 {
	var s uint32
	for ; len(b) > 1; b = b[2:] {
		s += uint32(binary.BigEndian.Uint16(b))
	}
	if len(b) == 1 {
		s += uint32(b[0]) << 8
	}
	return fold(s)
}

// fold adds the carries of a one's complement sum to its lower 16 bits.
func fold(s uint32) uint16 {
	s = s>>16 + s&0xffff
	return uint16(s + s>>16)
}
