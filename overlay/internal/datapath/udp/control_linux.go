package udp

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
)

// controlSize is the room for the control messages of a datagram in bytes: a local address of IPv6 at
// most, the length of segments, the TOS byte and the count of drops, an int each at most, and the time of arrival.
var controlSize = unix.CmsgSpace(unix.SizeofInet6Pktinfo) + 3*unix.CmsgSpace(4) + unix.CmsgSpace(16)

// received is what the control messages say about a received message.
type received struct {
	source  netip.Addr // our address that it was sent to
	segment int        // length of its datagrams if there are several
	tos     byte
	at      int64  // when it arrived, in Unix nanoseconds; 0: unknown
	dropped uint32 // messages that the socket had no room for, since it was opened
}

// parseControl passes over the messages that it does not know.
func parseControl(b []byte) (r received) {
	for len(b) >= unix.SizeofCmsghdr {
		h, data, rest, err := unix.ParseOneSocketControlMessage(b)
		if err != nil {
			break
		}
		switch {
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			r.source = usable(netip.AddrFrom4([4]byte(data[4:8]))) // ipi_spec_dst, between ifindex and addr
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			r.source = usable(netip.AddrFrom16([16]byte(data[:16]))) // ipi6_addr, before ifindex
		case h.Level == unix.SOL_UDP && h.Type == unix.UDP_GRO && len(data) >= 4:
			r.segment = max(int(binary.NativeEndian.Uint32(data)), 0) // an int (udp_cmsg_recv of the kernel)
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_TOS && len(data) >= 1:
			r.tos = data[0] // a byte (ip(7), IP_RECVTOS)
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_TCLASS && len(data) >= 4:
			r.tos = byte(binary.NativeEndian.Uint32(data)) // an int (RFC 3542, section 6.5)
		case h.Level == unix.SOL_SOCKET && h.Type == unix.SO_RXQ_OVFL && len(data) >= 4:
			r.dropped = binary.NativeEndian.Uint32(data)
		case h.Level == unix.SOL_SOCKET && h.Type == unix.SCM_TIMESTAMPNS && len(data) == 16: // two longs
			r.at = int64(binary.NativeEndian.Uint64(data)*1e9 + binary.NativeEndian.Uint64(data[8:]))
		case h.Level == unix.SOL_SOCKET && h.Type == unix.SCM_TIMESTAMPNS && len(data) == 8:
			r.at = int64(binary.NativeEndian.Uint32(data))*1e9 + int64(binary.NativeEndian.Uint32(data[4:]))
		}
		b = rest
	}
	return r
}

// appendSource makes packets leave from one of our addresses; nothing if it is not
// valid. b has room.
func appendSource(b []byte, source netip.Addr) []byte {
	switch {
	case source.Is4():
		b, data := appendControl(b, unix.IPPROTO_IP, unix.IP_PKTINFO, unix.SizeofInet4Pktinfo)
		a := source.As4()
		copy(data[4:], a[:])
		return b
	case source.Is6():
		b, data := appendControl(b, unix.IPPROTO_IPV6, unix.IPV6_PKTINFO, unix.SizeofInet6Pktinfo)
		a := source.As16()
		copy(data, a[:])
		return b
	}
	return b
}

// appendSegment makes the kernel cut a message into datagrams of size bytes.
func appendSegment(b []byte, size int) []byte {
	b, data := appendControl(b, unix.SOL_UDP, unix.UDP_SEGMENT, 2)
	binary.NativeEndian.PutUint16(data, uint16(size))
	return b
}

// appendTOS sets the TOS byte or traffic class of a message.
func appendTOS(b []byte, tos byte, v6 bool) []byte {
	level, typ := int32(unix.IPPROTO_IP), int32(unix.IP_TOS)
	if v6 {
		level, typ = unix.IPPROTO_IPV6, unix.IPV6_TCLASS
	}
	b, data := appendControl(b, level, typ, 4)
	binary.NativeEndian.PutUint32(data, uint32(tos))
	return b
}

// appendControl appends a control message with size bytes of zeros, and returns
// them, too. b has room. Its header is the length of header and data, level, and
// type (struct cmsghdr of the kernel).
func appendControl(b []byte, level, typ int32, size int) (all, data []byte) {
	at := len(b)
	all = b[:at+unix.CmsgSpace(size)]
	m := all[at:]
	clear(m)
	if unix.SizeofCmsghdr == 16 { // size_t of 64 bits
		binary.NativeEndian.PutUint64(m, uint64(unix.CmsgLen(size)))
	} else {
		binary.NativeEndian.PutUint32(m, uint32(unix.CmsgLen(size)))
	}
	binary.NativeEndian.PutUint32(m[unix.SizeofCmsghdr-8:], uint32(level))
	binary.NativeEndian.PutUint32(m[unix.SizeofCmsghdr-4:], uint32(typ))
	return all, m[unix.CmsgLen(0):][:size]
}
