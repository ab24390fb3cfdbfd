package natbox

import (
	"encoding/binary"
	"net/netip"
	"time"
)

// PacketOut translates an IPv4 packet from inside, in place. What is neither TCP, UDP, an echo nor an error is dropped.
// Of a packet in fragments the first one must come first.
func (b *Box) PacketOut(raw []byte, now time.Time) Verdict {
	p, ok := parse(raw)
	switch {
	case !ok:
		return Dropped
	case p.offset() > 0:
		return b.follow(p)
	case p.failure():
		return b.failureOut(raw, p, now)
	}
	f, ok := p.flow()
	if !ok || f.Protocol == ICMP && p.body[0] != echoRequest {
		if p.address(toAt) == b.public {
			return Own
		}
		return Dropped
	}
	to, v := b.Out(f, now)
	return b.settle(p, to, v)
}

// PacketIn translates an IPv4 packet from outside, in place. The same holds as for PacketOut.
func (b *Box) PacketIn(raw []byte, now time.Time) Verdict {
	p, ok := parse(raw)
	switch {
	case !ok || p.address(toAt) != b.public:
		return Dropped
	case p.offset() > 0:
		return b.follow(p)
	case p.failure():
		return b.failureIn(p, now)
	}
	f, ok := p.flow()
	if !ok || f.Protocol == ICMP && p.body[0] != echoReply {
		return Own
	}
	to, v := b.In(f, now)
	return b.settle(p, to, v)
}

// settle gives a packet its new ends, and remembers them if more fragments of it follow.
func (b *Box) settle(p packet, f Flow, v Verdict) Verdict {
	if p.more() {
		if len(b.fragments) >= maxFragments {
			clear(b.fragments)
		}
		b.fragments[p.fragment()] = ends{f.From.Addr(), f.To.Addr(), v}
	}
	if v == Passed {
		p.set(f)
	}
	return v
}

// maxFragments is of how many packets in fragments the addresses are remembered: more than are ever under way.
const maxFragments = 256

// fragment is what the fragments of a packet have in common.
type fragment struct {
	protocol Protocol
	from, to netip.Addr
	id       uint16
}

// ends are what the first fragment got.
type ends struct {
	from, to netip.Addr
	verdict  Verdict
}

// follow does with a later fragment what was done with the first one.
func (b *Box) follow(p packet) Verdict {
	e, known := b.fragments[p.fragment()]
	if !known {
		return Dropped
	}
	if !p.more() {
		delete(b.fragments, p.fragment())
	}
	if e.verdict == Passed {
		p.setAddress(fromAt, e.from)
		p.setAddress(toAt, e.to)
	}
	return e.verdict
}

// failureIn translates an error about a packet that went out. It comes from any router on the way, so no filter looks at
// its source, and it changes no mapping (RFC 4787, REQ-12; RFC 5508, REQ-4 and REQ-6).
func (b *Box) failureIn(p packet, now time.Time) Verdict {
	about, f, ok := p.about()
	if !ok {
		return Dropped
	}
	m := b.table.at(socket{f.Protocol, f.From.Port()}, now)
	if m == nil || f.From.Addr() != b.public {
		return Own
	}
	f.From = m.inside
	about.set(f)
	p.setAddress(toAt, m.inside.Addr())
	p.seal()
	return Passed
}

// failureOut translates an error about a packet that came in (RFC 5508, REQ-5), or from another one inside (REQ-7).
func (b *Box) failureOut(raw []byte, p packet, now time.Time) Verdict {
	about, f, ok := p.about()
	if !ok {
		return Dropped
	}
	back := p.address(toAt) == b.public
	m := b.table.find(Flow{f.Protocol, f.To, f.From}, now)
	switch {
	case m == nil && back:
		return Own
	case m == nil:
		return Dropped
	}
	f.To = netip.AddrPortFrom(b.public, m.public.port)
	about.set(f)
	p.setAddress(fromAt, b.public)
	p.seal()
	if back {
		return b.PacketIn(raw, now)
	}
	return Passed
}

// packet is an IPv4 packet (RFC 791, section 3.1) whose bytes are the caller's.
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

// shortest is what of the transport protocol every first fragment has, and every packet within an error. It is also the
// length of the head of an ICMP message.
const shortest = 8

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

// parseHead is parse for the beginning of a packet.
func parseHead(raw []byte) (packet, bool) {
	if len(raw) < headerLength || raw[0]>>4 != 4 {
		return packet{}, false
	}
	n := int(raw[0]&15) * 4
	if n < headerLength || n > len(raw) {
		return packet{}, false
	}
	return packet{raw[:n], raw[n:]}, true
}

func (p packet) protocol() Protocol { return Protocol(p.header[protocolAt]) }
func (p packet) offset() uint16     { return binary.BigEndian.Uint16(p.header[flagsAt:]) & 0x1fff }
func (p packet) more() bool         { return p.header[flagsAt]&0x20 != 0 }

func (p packet) fragment() fragment {
	return fragment{p.protocol(), p.address(fromAt), p.address(toAt), binary.BigEndian.Uint16(p.header[idAt:])}
}

func (p packet) address(at int) netip.Addr { return netip.AddrFrom4([4]byte(p.header[at : at+4])) }

// failure reports whether the packet is an ICMP error, which has the beginning of another packet inside.
func (p packet) failure() bool {
	if p.protocol() != ICMP || len(p.body) == 0 {
		return false
	}
	switch p.body[0] {
	case unreachable, quench, timeExceeded, parameterProblem:
		return true
	}
	return false
}

// about returns the packet that an ICMP error is about, and its flow; false if the error is damaged.
func (p packet) about() (packet, Flow, bool) {
	if len(p.body) < shortest || p.more() || sum(p.body) != 0xffff {
		return packet{}, Flow{}, false
	}
	about, ok := parseHead(p.body[shortest:])
	if !ok || about.offset() > 0 {
		return packet{}, Flow{}, false
	}
	f, ok := about.flow()
	return about, f, ok
}

// flow returns the ends of a packet; false if it is none that has them. The other end of an echo has port zero.
func (p packet) flow() (Flow, bool) {
	if len(p.body) < shortest {
		return Flow{}, false
	}
	from, to := binary.BigEndian.Uint16(p.body), binary.BigEndian.Uint16(p.body[2:])
	switch p.protocol() {
	case TCP, UDP:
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

// set gives a packet that has a flow another one.
func (p packet) set(f Flow) {
	p.setAddress(fromAt, f.From.Addr())
	p.setAddress(toAt, f.To.Addr())
	if p.protocol() != ICMP {
		p.setPort(0, f.From.Port())
		p.setPort(2, f.To.Port())
		return
	}
	p.setPort(4, f.From.Port()|f.To.Port()) // one of them is zero
}

func (p packet) setAddress(at int, a netip.Addr) {
	was, is := [4]byte(p.header[at:at+4]), a.As4()
	copy(p.header[at:], is[:])
	adjust(p.header[sumAt:], was[:], is[:])
	if p.offset() == 0 && p.protocol() != ICMP { // their checksums cover the addresses
		p.adjustBody(was[:], is[:])
	}
}

func (p packet) setPort(at int, port uint16) {
	was := [2]byte(p.body[at : at+2])
	binary.BigEndian.PutUint16(p.body[at:], port)
	p.adjustBody(was[:], p.body[at:at+2])
}

// adjustBody brings the checksum of the transport protocol in line, where there is one.
func (p packet) adjustBody(was, is []byte) {
	at := 2 // ICMP
	switch p.protocol() {
	case UDP:
		at = 6
	case TCP:
		at = 16
	}
	if len(p.body) < at+2 {
		return // an error has only the beginning
	}
	field := p.body[at : at+2]
	if p.protocol() != UDP {
		adjust(field, was, is)
		return
	}
	if binary.BigEndian.Uint16(field) == 0 { // none (RFC 768)
		return
	}
	if adjust(field, was, is); binary.BigEndian.Uint16(field) == 0 {
		binary.BigEndian.PutUint16(field, 0xffff)
	}
}

// seal computes the checksum of an ICMP message again.
func (p packet) seal() {
	p.body[2], p.body[3] = 0, 0
	binary.BigEndian.PutUint16(p.body[2:], ^sum(p.body))
}

// adjust changes a checksum as the bytes under it changed (RFC 1624, equation 3).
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

func fold(s uint32) uint16 {
	s = s>>16 + s&0xffff
	return uint16(s + s>>16)
}
