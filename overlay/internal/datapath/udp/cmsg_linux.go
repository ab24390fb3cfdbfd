package udp

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
)

// These are the sizes of C types in control messages.
const (
	sizeofUint16     = 2
	sizeofInt        = 4
	sizeofTimespec32 = 8
	sizeofTimespec64 = 16
	sizeofCmsghdr64  = 16 // with a size_t of 64 bits
)

// specDstOffset is the offset of ipi_spec_dst, the local address, in struct in_pktinfo (ip(7)).
const specDstOffset = 4

// controlSize is the buffer size for the control messages of a datagram: the local address, three ints (segment
// size, TOS byte and drop count), and the time of arrival.
var controlSize = unix.CmsgSpace(unix.SizeofInet6Pktinfo) + 3*unix.CmsgSpace(sizeofInt) + unix.CmsgSpace(sizeofTimespec64)

// ancillary is the content of the control messages of a received message (cmsg(3)).
type ancillary struct {
	source  netip.Addr // the local address to which the message was sent
	segment int        // the size of the datagrams in a GRO message, else 0
	tos     byte
	arrival int64  // in Unix nanoseconds; 0 if unknown
	dropped uint32 // the total of messages that did not fit into the socket's receive buffer
}

// parseControl parses control messages, and skips unknown types.
func parseControl(b []byte) (r ancillary) {
	for len(b) >= unix.SizeofCmsghdr {
		h, data, rest, err := unix.ParseOneSocketControlMessage(b)
		if err != nil {
			break
		}
		switch {
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			r.source = usableSource(netip.AddrFrom4([4]byte(data[specDstOffset:])))
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			r.source = usableSource(netip.AddrFrom16([16]byte(data[:16]))) // ipi6_addr, before ifindex
		case h.Level == unix.SOL_UDP && h.Type == unix.UDP_GRO && len(data) >= sizeofInt:
			r.segment = max(int(binary.NativeEndian.Uint32(data)), 0) // an int (udp_cmsg_recv of the kernel)
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_TOS && len(data) >= 1:
			r.tos = data[0] // a byte (ip(7), IP_RECVTOS)
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_TCLASS && len(data) >= sizeofInt:
			r.tos = byte(binary.NativeEndian.Uint32(data)) // an int (RFC 3542, section 6.5)
		case h.Level == unix.SOL_SOCKET && h.Type == unix.SO_RXQ_OVFL && len(data) >= sizeofInt:
			r.dropped = binary.NativeEndian.Uint32(data)
		// A struct timespec has seconds and nanoseconds, of 64 or 32 bits each.
		case h.Level == unix.SOL_SOCKET && h.Type == unix.SCM_TIMESTAMPNS && len(data) == sizeofTimespec64:
			r.arrival = int64(binary.NativeEndian.Uint64(data)*1e9 + binary.NativeEndian.Uint64(data[8:]))
		case h.Level == unix.SOL_SOCKET && h.Type == unix.SCM_TIMESTAMPNS && len(data) == sizeofTimespec32:
			r.arrival = int64(binary.NativeEndian.Uint32(data))*1e9 + int64(binary.NativeEndian.Uint32(data[4:]))
		}
		b = rest
	}
	return r
}

// appendSource appends the control message that sets the source address, if source is valid. b must have enough
// capacity.
func appendSource(b []byte, source netip.Addr) []byte {
	switch {
	case source.Is4():
		b, data := appendControl(b, unix.IPPROTO_IP, unix.IP_PKTINFO, unix.SizeofInet4Pktinfo)
		a := source.As4()
		copy(data[specDstOffset:], a[:])
		return b
	case source.Is6():
		b, data := appendControl(b, unix.IPPROTO_IPV6, unix.IPV6_PKTINFO, unix.SizeofInet6Pktinfo)
		a := source.As16()
		copy(data, a[:])
		return b
	}
	return b
}

// appendSegment makes the kernel segment a message into datagrams of size bytes (UDP GSO).
func appendSegment(b []byte, size int) []byte {
	b, data := appendControl(b, unix.SOL_UDP, unix.UDP_SEGMENT, sizeofUint16)
	binary.NativeEndian.PutUint16(data, uint16(size))
	return b
}

// appendTOS sets the TOS byte or traffic class of a message.
func appendTOS(b []byte, tos byte, v6 bool) []byte {
	level := int32(unix.IPPROTO_IP)
	typ := int32(unix.IP_TOS)
	if v6 {
		level = unix.IPPROTO_IPV6
		typ = unix.IPV6_TCLASS
	}
	b, data := appendControl(b, level, typ, sizeofInt)
	binary.NativeEndian.PutUint32(data, uint32(tos))
	return b
}

// appendControl appends a control message with size bytes of zeroed data, and returns the extended slice and the
// data. b must have enough capacity. The header is struct cmsghdr: the total length, the level and the type.
func appendControl(b []byte, level, typ int32, size int) (all, data []byte) {
	at := len(b)
	all = b[:at+unix.CmsgSpace(size)]
	m := all[at:]
	clear(m)
	if unix.SizeofCmsghdr == sizeofCmsghdr64 {
		binary.NativeEndian.PutUint64(m, uint64(unix.CmsgLen(size)))
	} else {
		binary.NativeEndian.PutUint32(m, uint32(unix.CmsgLen(size)))
	}
	binary.NativeEndian.PutUint32(m[unix.SizeofCmsghdr-2*sizeofInt:], uint32(level))
	binary.NativeEndian.PutUint32(m[unix.SizeofCmsghdr-sizeofInt:], uint32(typ))
	return all, m[unix.CmsgLen(0):][:size]
}
