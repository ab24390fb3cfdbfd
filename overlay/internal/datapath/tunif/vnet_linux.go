package tunif

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"
)

// vnetHeader is struct virtio_net_hdr (include/uapi/linux/virtio_net.h). It says which work on the packet is left to its
// receiver. If kind is not GSO_NONE, the receiver cuts the payload into pieces of segment bytes. With the flag NEEDS_CSUM,
// the receiver sums the bytes from sumStart on, and stores the checksum at sumStart+sumOffset.
type vnetHeader struct {
	flags, kind         uint8  // flags and gso_type
	headers, segment    uint16 // hdr_len and gso_size
	sumStart, sumOffset uint16 // csum_start and csum_offset
}

// HeaderSize is the length of the virtio header before each packet.
const HeaderSize = int(unsafe.Sizeof(vnetHeader{}))

// RawConn returns the descriptor of a kernel TUN interface that has virtio headers and is non-blocking. For any other
// device, it returns nil.
func RawConn(t tun.Device) syscall.RawConn {
	f := t.File()
	if f == nil {
		return nil
	}
	raw, err := f.SyscallConn()
	if err != nil {
		return nil
	}
	var hasHeaders, nonBlocking bool
	err = raw.Control(func(fd uintptr) {
		request, err := unix.NewIfreq("")
		hasHeaders = err == nil && unix.IoctlIfreq(int(fd), unix.TUNGETIFF, request) == nil && request.Uint16()&unix.IFF_VNET_HDR != 0
		flags, err := unix.FcntlInt(fd, unix.F_GETFL, 0)
		nonBlocking = err == nil && flags&unix.O_NONBLOCK != 0
	})
	if err != nil || !hasHeaders || !nonBlocking {
		return nil
	}
	return raw
}

// ParseGSO parses the virtio header at the start of b, which the packet follows. It reports false if the header does not
// fit the packet, or names an offload that the kernel was not asked for.
func ParseGSO(b []byte) (g GSO, ok bool) {
	if len(b) < HeaderSize+ipv4Header {
		return g, false
	}
	h := (*vnetHeader)(unsafe.Pointer(&b[0]))
	b = b[HeaderSize:]
	if h.flags&unix.VIRTIO_NET_HDR_F_NEEDS_CSUM != 0 {
		g.ipLen = int(h.sumStart)
		g.checksum = int(h.sumStart) + int(h.sumOffset)
		if g.checksum+2 > len(b) || g.ipLen < ipv4Header {
			return g, false
		}
	}
	var transportHeader, checksumOffset int // both stay 0 for an unknown type or an invalid TCP header
	switch h.kind {
	case unix.VIRTIO_NET_HDR_GSO_NONE:
		return g, true
	case unix.VIRTIO_NET_HDR_GSO_TCPV4, unix.VIRTIO_NET_HDR_GSO_TCPV6:
		// h.headers may be the length of the whole first segment, so use the data offset of the TCP header instead.
		if len(b) >= g.ipLen+tcpHeader {
			if dataOffset := int(b[g.ipLen+12]>>4) * 4; dataOffset >= tcpHeader {
				transportHeader, checksumOffset = dataOffset, tcpChecksum
			}
		}
	case unix.VIRTIO_NET_HDR_GSO_UDP_L4:
		transportHeader, checksumOffset = udpHeader, udpChecksum
	}
	g.headers = g.ipLen + transportHeader
	g.Segment = int(h.segment)
	validIP := g.ipLen > 0 && (b[0]>>4 == 4 || g.ipLen >= ipv6Header)
	validTransport := transportHeader > 0 && g.checksum == g.ipLen+checksumOffset
	hasSegments := g.headers < len(b) && g.Segment > 0
	return g, validIP && validTransport && hasSegments
}
