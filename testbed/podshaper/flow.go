//go:build linux

package podshaper

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
)

// From the headers of RFC 791 and RFC 8200.
const (
	fragmentOffset = 0x1fff // masks the offset in the IPv4 field for flags and fragment offset
	sourceOffset4  = 12     // where the source address begins; the destination address follows it
	sourceOffset6  = 8
)

// flow identifies the packets of one direction of a connection. Without ports, its protocol is 0.
type flow struct {
	from, to netip.AddrPort
	protocol uint8
}

// header is what the shaper reads of a packet.
type header struct {
	flow
	syn bool // the packet is a TCP segment with the SYN flag
}

// parseHeader reads the flow of a packet from its first bytes. If b begins with no IPv4 or IPv6 header, ok is false.
// Only TCP, UDP and SCTP have ports, and of a fragmented packet only the first fragment has them.
func parseHeader(b []byte) (h header, ok bool) {
	var from, to netip.Addr
	var protocol uint8
	switch {
	case len(b) >= 20 && b[0]>>4 == 4: // IPv4
		from, to = netip.AddrFrom4([4]byte(b[sourceOffset4:])), netip.AddrFrom4([4]byte(b[sourceOffset4+4:]))
		if binary.BigEndian.Uint16(b[6:])&fragmentOffset == 0 { // a later fragment keeps the protocol 0
			protocol = b[9]
		}
		headerLength := 4 * int(b[0]&15) // the field IHL counts 32-bit words
		b = b[min(len(b), headerLength):]
	case len(b) >= 40 && b[0]>>4 == 6: // IPv6
		from, to = netip.AddrFrom16([16]byte(b[sourceOffset6:])), netip.AddrFrom16([16]byte(b[sourceOffset6+16:]))
		protocol = b[6] // the field Next Header
		b = b[40:]
		isFirstFragment := protocol == unix.IPPROTO_FRAGMENT && len(b) >= 8 && binary.BigEndian.Uint16(b[2:])>>3 == 0
		if isFirstFragment { // the transport header follows the Fragment header
			protocol = b[0]
			b = b[8:]
		}
	default:
		return h, false
	}
	// From here on, b is the payload of the IP packet.
	h.from, h.to = netip.AddrPortFrom(from, 0), netip.AddrPortFrom(to, 0)
	hasPorts := protocol == unix.IPPROTO_TCP || protocol == unix.IPPROTO_UDP || protocol == unix.IPPROTO_SCTP
	if hasPorts && len(b) >= 4 {
		const tcpFlagsOffset, flagSYN = 13, 2
		h.from = netip.AddrPortFrom(from, binary.BigEndian.Uint16(b))
		h.to = netip.AddrPortFrom(to, binary.BigEndian.Uint16(b[2:]))
		h.protocol = protocol
		h.syn = protocol == unix.IPPROTO_TCP && len(b) > tcpFlagsOffset && b[tcpFlagsOffset]&flagSYN != 0
	}
	return h, true
}
