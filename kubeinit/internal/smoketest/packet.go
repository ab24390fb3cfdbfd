package smoketest

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"net/netip"
)

// packet is what nodes exchange: a UDP datagram in an IP packet of the wanted
// size that must not be fragmented. All of it is written by hand, because its
// source may be an address that no interface has yet.
//
//	IPv4 header without options (20 bytes) or IPv6 header (40)
//	UDP header (8), both ports echoPort
//	0      4 "PMk1"
//	4      1 kind: 1 probe, 2 reply
//	5      1 flags: 1 the sender has every answer that it wants of this peer
//	6      2 total length of the packet, with its IP header
//	8      4 sequence number; a reply has that of its probe
//	12    16 first half of HMAC-SHA256(key, both addresses, the 12 bytes before)
//	28       zeroes
type packet struct {
	from, to netip.Addr
	kind     byte
	done     bool
	size     int
	seq      uint32
}

const (
	kindProbe, kindReply = 1, 2

	echoMagic  = "PMk1"
	echoPort   = 7443 // where preflight measures, too: one hole in firewalls for both
	echoTTL    = 16   // enough for site, mesh and site, and few for a loop
	echoHeader = 28
	macAt      = 12
	flagDone   = 1
	// smallEcho is the size of packets that pass everywhere where one of full size
	// may not.
	smallEcho = 128
)

var errForeign = errors.New("not an echo packet")

// mac signs what counts.
func mac(key []byte, from, to netip.Addr, header []byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write(from.AsSlice())
	h.Write(to.AsSlice())
	h.Write(header)
	return h.Sum(nil)[:echoHeader-macAt]
}

// bytes is the packet as it is sent.
func (p packet) bytes(key []byte) []byte {
	b := make([]byte, p.size)
	udp := p.ipHeader(b)
	length := uint16(len(udp))
	binary.BigEndian.PutUint16(udp, echoPort)
	binary.BigEndian.PutUint16(udp[2:], echoPort)
	binary.BigEndian.PutUint16(udp[4:], length)
	body := udp[8:]
	copy(body, echoMagic)
	body[4] = p.kind
	if p.done {
		body[5] = flagDone
	}
	binary.BigEndian.PutUint16(body[6:], uint16(p.size))
	binary.BigEndian.PutUint32(body[8:], p.seq)
	copy(body[macAt:], mac(key, p.from, p.to, body[:macAt]))
	binary.BigEndian.PutUint16(udp[6:], udpSum(p.from, p.to, udp))
	return b
}

// ipHeader writes the IP header and returns what follows it. The kernel adds the
// checksum of IPv4.
func (p packet) ipHeader(b []byte) []byte {
	if p.from.Is4() {
		b[0] = 4<<4 | 5
		binary.BigEndian.PutUint16(b[2:], uint16(p.size))
		b[6] = 0x40 // don't fragment
		b[8], b[9] = echoTTL, 17
		copy(b[12:], p.from.AsSlice())
		copy(b[16:], p.to.AsSlice())
		return b[20:]
	}
	b[0] = 6 << 4
	binary.BigEndian.PutUint16(b[4:], uint16(p.size-40))
	b[6], b[7] = 17, echoTTL
	copy(b[8:], p.from.AsSlice())
	copy(b[24:], p.to.AsSlice())
	return b[40:]
}

// udpSum is the checksum of RFC 768 and RFC 8200, section 8.1, while the field
// itself is zero.
func udpSum(from, to netip.Addr, udp []byte) uint16 {
	sum := uint32(17) + uint32(len(udp))
	add := func(b []byte) {
		for i := 0; i+1 < len(b); i += 2 {
			sum += uint32(binary.BigEndian.Uint16(b[i:]))
		}
		if len(b)%2 == 1 {
			sum += uint32(b[len(b)-1]) << 8
		}
		sum = sum&0xffff + sum>>16
	}
	add(from.AsSlice())
	add(to.AsSlice())
	add(udp)
	sum = sum&0xffff + sum>>16
	if s := ^uint16(sum); s != 0 {
		return s
	}
	return 0xffff
}

// parsePacket reads a packet that begins with its IP header. What is not whole,
// or not signed with key, is errForeign.
func parsePacket(b, key []byte) (packet, error) {
	var p packet
	if len(b) < 20 {
		return p, errForeign
	}
	var udp []byte
	switch {
	case b[0] == 4<<4|5 && b[9] == 17 && binary.BigEndian.Uint16(b[6:])&0x3fff == 0: // whole
		p.size = int(binary.BigEndian.Uint16(b[2:]))
		p.from, p.to = netip.AddrFrom4([4]byte(b[12:16])), netip.AddrFrom4([4]byte(b[16:20]))
		udp = b[20:]
	case b[0]>>4 == 6 && len(b) >= 40 && b[6] == 17:
		p.size = int(binary.BigEndian.Uint16(b[4:])) + 40
		p.from, p.to = netip.AddrFrom16([16]byte(b[8:24])), netip.AddrFrom16([16]byte(b[24:40]))
		udp = b[40:]
	default:
		return p, errForeign
	}
	if len(b) != p.size || len(udp) < 8+echoHeader || binary.BigEndian.Uint16(udp[2:]) != echoPort || int(binary.BigEndian.Uint16(udp[4:])) != len(udp) {
		return p, errForeign
	}
	body := udp[8:]
	p.kind, p.done, p.seq = body[4], body[5]&flagDone != 0, binary.BigEndian.Uint32(body[8:])
	if string(body[:4]) != echoMagic || int(binary.BigEndian.Uint16(body[6:])) != p.size ||
		!hmac.Equal(body[macAt:echoHeader], mac(key, p.from, p.to, body[:macAt])) {
		return p, errForeign
	}
	return p, nil
}
