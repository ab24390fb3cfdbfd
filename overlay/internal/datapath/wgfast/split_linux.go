package wgfast

import (
	"encoding/binary"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/nonblock"
)

// One call reads at most so much, then a burst is sent. Both exceed a burst, so that the backlog moves from the
// kernel's FIFO into the flow queues.
const (
	maxReadPackets = 2 * maxBatch
	maxReadBytes   = 1 << 20
)

// kernelSource reads a TUN interface of the kernel, which hands over up to 64 KiB of a flow as one packet.
type kernelSource struct {
	raw     syscall.RawConn
	device  *Device
	next    *frame // for the next read
	yielder *nonblock.Yielder
	readAll func(fd uintptr) bool

	// Of the present call.
	frames             []*frame
	wait, more, failed bool
}

// newFrameSource returns a kernelSource if the interface has virtio headers.
func newFrameSource(d *Device) frameSource {
	raw := withVnetHeader(d.tun)
	if raw == nil {
		return newDeviceSource(d)
	}
	s := &kernelSource{raw: raw, device: d, next: newFrame(vnetSize + maxPacket), yielder: nonblock.NewYielder()}
	s.readAll = s.drain // made once: a function value is memory
	return s
}

func (*kernelSource) polls() bool { return true }

// read repeats a failed read through the tun.Device, whose wrappers decide what the error means.
func (s *kernelSource) read(frames []*frame, wait bool) ([]*frame, bool, error) {
	s.frames, s.wait, s.more, s.failed = frames, wait, false, false
	s.yielder.Yield()
	if err := s.raw.Read(s.readAll); err != nil {
		s.failed = true
	}
	if s.failed && wait && len(s.frames) == 0 {
		return newDeviceSource(s.device).read(frames, wait)
	}
	return s.frames, s.more, nil
}

// drain reads until the interface is empty or a limit is reached. It reports false to be called again when there
// is a packet.
func (s *kernelSource) drain(fd uintptr) bool {
	for reads, bytes := 0, 0; reads < maxReadPackets && bytes < maxReadBytes; reads++ {
		buf := s.next.buf[:vnetSize+maxPacket]
		n, errno := nonblock.Call(unix.SYS_READ, fd, unsafe.Pointer(&buf[0]), len(buf), 0)
		switch errno {
		case 0:
			bytes += n
			s.add(buf[:n])
		case unix.EAGAIN:
			if len(s.frames) > 0 || !s.wait {
				return true
			}
			s.yielder.Idle()
			return false
		case unix.EINVAL: // a packet that the kernel cannot describe (tun_put_user in drivers/net/tun.c)
			s.device.sender.count(dropBadOffload, 1)
		case unix.EINTR:
		default:
			s.failed = true
			return true
		}
	}
	s.more = true
	return true
}

// add appends what was read into next. A short packet is copied, so that it occupies little memory.
func (s *kernelSource) add(b []byte) {
	layout, ok := parseGSO(b)
	if !ok {
		s.device.sender.count(dropBadOffload, 1)
		return
	}
	f := s.next
	if packet := b[vnetSize:]; len(packet) <= frameSizes[f.class-1] {
		f = frameOf(packet)
	} else {
		f.packet, s.next = packet, newFrame(vnetSize+maxPacket)
	}
	f.gso = layout
	s.frames = append(s.frames, f)
}

// parseGSO reads the virtio header before a packet. It reports false for a form that the kernel was not asked for.
func parseGSO(b []byte) (g gso, ok bool) {
	if len(b) < vnetSize+ipv4Header {
		return g, false
	}
	h := (*vnetHeader)(unsafe.Pointer(&b[0]))
	b = b[vnetSize:]
	if h.flags&unix.VIRTIO_NET_HDR_F_NEEDS_CSUM != 0 {
		g.ip, g.checksum = int(h.sumStart), int(h.sumStart)+int(h.sumOffset)
		if g.checksum+2 > len(b) || g.ip < ipv4Header {
			return g, false
		}
	}
	var transport, checksum int
	switch h.kind {
	case unix.VIRTIO_NET_HDR_GSO_NONE:
		return g, true
	case unix.VIRTIO_NET_HDR_GSO_TCPV4, unix.VIRTIO_NET_HDR_GSO_TCPV6:
		// The length of headers in h may be that of the first segment.
		if len(b) >= g.ip+tcpHeader && int(b[g.ip+12]>>4)*4 >= tcpHeader {
			transport, checksum = int(b[g.ip+12]>>4)*4, tcpChecksum
		}
	case unix.VIRTIO_NET_HDR_GSO_UDP_L4:
		transport, checksum = udpHeader, udpChecksum
	}
	g.headers, g.segment = g.ip+transport, int(h.segment)
	return g, transport > 0 && g.ip > 0 && g.checksum == g.ip+checksum && g.headers < len(b) && g.segment > 0 &&
		(b[0]>>4 == 4 || g.ip >= ipv6Header)
}

// finish completes the headers of segment i.
func (f *frame) finish(b []byte, i int) {
	if f.checksum == 0 {
		return
	}
	t := b[f.ip:]
	if f.headers == 0 { // the sum of the pseudo header is there already
		binary.NativeEndian.PutUint16(b[f.checksum:], complement(sum(t, 0)))
		return
	}
	if b[0]>>4 == 4 {
		binary.BigEndian.PutUint16(b[2:], uint16(len(b)))
		binary.BigEndian.PutUint16(b[4:], binary.BigEndian.Uint16(b[4:])+uint16(i))
		b[10], b[11] = 0, 0
		binary.NativeEndian.PutUint16(b[10:], ^fold(sum(b[:f.ip], 0)))
	} else {
		binary.BigEndian.PutUint16(b[4:], uint16(len(b)-ipv6Header))
	}
	protocol := byte(unix.IPPROTO_UDP)
	if f.checksum-f.ip == tcpChecksum {
		protocol = unix.IPPROTO_TCP
		binary.BigEndian.PutUint32(t[4:], binary.BigEndian.Uint32(t[4:])+uint32(i*f.segment))
		if i*f.segment+len(b) < len(f.packet) {
			t[tcpFlags] &^= flagPush | flagFin
		}
	} else {
		binary.BigEndian.PutUint16(t[4:], uint16(len(t)))
	}
	b[f.checksum], b[f.checksum+1] = 0, 0
	binary.NativeEndian.PutUint16(b[f.checksum:], complement(sum(t, pseudoOf(b, f.ip, protocol))))
}

// complement is the checksum of a sum. UDP writes 0 as its complement, because 0
// says that there is none; for TCP both are the same (RFC 768).
func complement(ac uint64) uint16 {
	if c := ^fold(ac); c != 0 {
		return c
	}
	return 0xffff
}
