package tunif

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/nonblock"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
)

// Writer writes packets to a kernel TUN interface, coalescing consecutive packets of one flow without
// copying them. One system call and one pass through the kernel then serve up to 64 KiB. For one
// goroutine.
type Writer struct {
	raw          syscall.RawConn
	groOff       bool                  // nothing is coalesced
	groUDP       bool                  // UDP datagrams are coalesced, too
	dropped      *atomic.Uint64        // counts the packets that the kernel refuses
	singly       *atomic.Uint64        // counts the packets that are written again one by one
	packet       groPacket             // the packet of the current write
	savedHeaders [ipv6Header + 60]byte // the original headers of the first packet; a TCP header has at most 60 bytes
	errno        syscall.Errno         // the result of writev
	writevFunc   func(fd uintptr) bool // writev, stored because each method value allocates
}

// NewWriter returns a Writer for the result of [RawConn]. dropped counts the packets that the kernel refuses. singly
// counts the packets that are written again one by one, because the kernel has refused them as a coalesced packet.
func NewWriter(raw syscall.RawConn, disabled offload.Disabled, dropped, singly *atomic.Uint64) *Writer {
	w := &Writer{raw: newUnlockedConn(raw), groOff: disabled.TUNGRO, groUDP: !disabled.TUNGROForUDP, dropped: dropped, singly: singly}
	w.writevFunc = w.writev
	return w
}

// unlockedConn is a RawConn that first tries to write without the runtime's lock on the descriptor. The kernel forwards
// and filters a packet within the write, and can then do that for several Writers in parallel. For one goroutine.
type unlockedConn struct {
	syscall.RawConn
	write   func(fd uintptr) bool // the argument of the current Write
	done    bool                  // the result of write
	control func(fd uintptr)      // calls write; stored because each closure allocates
}

func newUnlockedConn(raw syscall.RawConn) *unlockedConn {
	u := &unlockedConn{RawConn: raw}
	u.control = func(fd uintptr) { u.done = u.write(fd) }
	return u
}

func (u *unlockedConn) Write(write func(fd uintptr) bool) error {
	u.write = write
	if err := u.Control(u.control); err != nil || u.done {
		return err
	}
	return u.RawConn.Write(write) // waits for room
}

// groPacket is a packet that is being coalesced from consecutive packets of one flow (GRO). It consists of the whole
// first packet, whose headers are rewritten in place, and the payloads of the other packets. The caller calls begin,
// then add for each further packet, and then end.
type groPacket struct {
	header            vnetHeader
	pieces            []unix.Iovec // the virtio header, the first packet, and the further payloads
	protocol          byte
	ipLen, headersLen int    // the length of the IP header, and of the IP and transport headers together
	segment           int    // the payload size of the first packet; only the last payload may be shorter
	length            int    // the length of the coalesced IP packet
	nextSequence      uint32 // the TCP sequence number that the next packet must have
	full              bool   // no further packet can be added
	checked           bool   // the checksum of the first packet is verified
}

// Write writes the packet that begins at offset in each buffer, and returns with the buffers as they were. If the kernel
// refuses a packet, Write still writes the other packets, and returns the last error. The count is always 0.
func (w *Writer) Write(bufs [][]byte, offset int) (int, error) {
	var lastErr error
	gro := &w.packet
	uncoalesced := 0 // while positive, the number of packets that must still be written one by one
	for len(bufs) > 0 {
		// Each iteration writes the next n packets as one packet. That rewrites the headers of the first packet in place,
		// so those headers are saved before and restored afterwards.
		first := bufs[0][offset:]
		n := 1
		canCoalesce := gro.begin(first, w.groUDP)
		if canCoalesce && !w.groOff && uncoalesced <= 0 {
			copy(w.savedHeaders[:], first[:gro.headersLen])
			for n < len(bufs) && gro.add(first, bufs[n][offset:]) {
				n++
			}
		}
		gro.end(first, n)
		err := w.write()
		if n > 1 {
			copy(first, w.savedHeaders[:gro.headersLen])
		}
		// Some kernels refuse valid coalesced packets: Linux 6.6.44 those with a short last segment
		// (tailscale/tailscale issue 13041). Write the same packets again, one by one.
		if n > 1 && errors.Is(err, unix.EINVAL) {
			w.singly.Add(uint64(n))
			uncoalesced = n
			continue
		}
		if err != nil {
			lastErr = err
			w.dropped.Add(uint64(n))
		}
		bufs = bufs[n:]
		uncoalesced -= n
	}
	clear(gro.pieces) // drops the references to the packets
	return 0, lastErr
}

func (w *Writer) write() error {
	if err := w.raw.Write(w.writevFunc); err != nil {
		return os.ErrClosed
	}
	if w.errno != 0 {
		return w.errno
	}
	return nil
}

// writev writes the current packet. It reports false if the interface has no room, so that the runtime waits.
func (w *Writer) writev(fd uintptr) bool {
	for {
		pieces := w.packet.pieces
		_, w.errno = nonblock.Call(unix.SYS_WRITEV, fd, unsafe.Pointer(&pieces[0]), len(pieces), 0)
		if w.errno != unix.EINTR {
			return w.errno != unix.EAGAIN
		}
	}
}

// maxDatagrams is how many UDP packets are coalesced: UDP_MAX_SEGMENTS of the kernel, 64 until Linux 6.9.
const maxDatagrams = 64

// begin starts over with b as the first packet, and reports whether further packets may be added. udp says that UDP
// may be coalesced.
func (p *groPacket) begin(b []byte, udp bool) bool {
	*p = groPacket{pieces: p.pieces[:0]}
	p.pieces = append(p.pieces, unix.Iovec{Base: (*byte)(unsafe.Pointer(&p.header))}, iovecOf(b))
	p.pieces[0].SetLen(HeaderSize)
	const ipv4WithoutOptions = 4<<4 | ipv4Header/4 // the first byte: version and header length
	switch {
	case len(b) >= ipv4Header && b[0] == ipv4WithoutOptions && !isFragment(b):
		p.ipLen = ipv4Header
		p.protocol = b[9]
		p.header.kind = unix.VIRTIO_NET_HDR_GSO_TCPV4
	case len(b) >= ipv6Header && b[0]>>4 == 6:
		p.ipLen = ipv6Header
		p.protocol = b[6]
		p.header.kind = unix.VIRTIO_NET_HDR_GSO_TCPV6
	default:
		return false
	}
	t := b[p.ipLen:] // the transport header and the payload
	switch {
	case p.protocol == unix.IPPROTO_TCP && len(t) >= tcpHeader:
		p.headersLen = p.ipLen + int(t[12]>>4)*4 // the data offset
		if p.headersLen < p.ipLen+tcpHeader || t[tcpFlags] != flagAck {
			return false
		}
		p.header.sumOffset = tcpChecksum
	case p.protocol == unix.IPPROTO_UDP && len(t) >= udpHeader && udp:
		p.headersLen = p.ipLen + udpHeader
		p.header.kind = unix.VIRTIO_NET_HDR_GSO_UDP_L4
		p.header.sumOffset = udpChecksum
	default:
		return false
	}
	p.segment = len(b) - p.headersLen
	p.length = len(b)
	if p.segment <= 0 {
		return false
	}
	if p.isTCP() {
		p.nextSequence = binary.BigEndian.Uint32(t[4:]) + uint32(p.segment)
	}
	return true
}

// isFragment reports whether an IPv4 packet has the flag "more fragments" or a fragment offset.
func isFragment(b []byte) bool { return b[6]&0x3f|b[7] != 0 } // The mask leaves out the reserved flag and "don't fragment".

func (p *groPacket) isTCP() bool { return p.protocol == unix.IPPROTO_TCP }

func iovecOf(b []byte) unix.Iovec {
	v := unix.Iovec{Base: unsafe.SliceData(b)}
	v.SetLen(len(b))
	return v
}

// add appends the payload of packet b, and reports whether it did. b must continue the flow of first with equal headers,
// and its payload must not be longer than the first payload. A packet with a wrong checksum is never coalesced, because
// the kernel would give it a correct checksum.
func (p *groPacket) add(first, b []byte) bool {
	size := len(b) - p.headersLen
	fits := size > 0 && size <= p.segment && p.length+size <= maxPacket
	if p.full || !fits || !p.follows(first, b) {
		return false
	}
	if !p.checked { // The first packet is verified only when there is a packet to add.
		if !p.intact(first) {
			p.full = true
			return false
		}
		p.checked = true
	}
	if !p.intact(b) {
		return false
	}
	p.pieces = append(p.pieces, iovecOf(b[p.headersLen:]))
	p.length += size
	p.nextSequence += uint32(size)
	// A short payload or PSH must be the last piece. The coalesced packet inherits PSH.
	short := size < p.segment
	if p.isTCP() {
		flags := b[p.ipLen+tcpFlags]
		p.full = short || flags&flagPush != 0
		first[p.ipLen+tcpFlags] |= flags
	} else {
		p.full = short || len(p.pieces) > maxDatagrams // One of the pieces is the virtio header.
	}
	return true
}

// follows reports whether packet b continues the flow of the first packet a. The headers must be equal, except for
// lengths, checksums, the IPv4 identification, and TCP's sequence number and PSH flag.
func (p *groPacket) follows(a, b []byte) bool {
	if p.ipLen == ipv4Header {
		// The ranges are version to TOS, flags to protocol, and the addresses with the ports.
		if !bytes.Equal(a[:2], b[:2]) || !bytes.Equal(a[6:10], b[6:10]) || !bytes.Equal(a[12:24], b[12:24]) {
			return false
		}
	} else if !bytes.Equal(a[:4], b[:4]) || !bytes.Equal(a[6:44], b[6:44]) { // Version to flow label; next header to ports.
		return false
	}
	if !p.isTCP() {
		return true
	}
	a, b = a[p.ipLen:p.headersLen], b[p.ipLen:p.headersLen]
	return binary.BigEndian.Uint32(b[4:]) == p.nextSequence &&
		bytes.Equal(a[8:13], b[8:13]) && // acknowledgement number and data offset
		b[tcpFlags]&^flagPush == flagAck &&
		bytes.Equal(a[14:16], b[14:16]) && // window
		bytes.Equal(a[18:], b[18:]) // urgent pointer and options
}

// intact reports whether the length of the IP packet and the checksum of TCP or UDP are right.
func (p *groPacket) intact(b []byte) bool {
	return lengthOf(b) == len(b) && fold(sum(b[p.ipLen:], pseudoHeaderSum(b, p.ipLen, p.protocol))) == 0xffff
}

// end completes the virtio header for n packets. If n > 1, it also rewrites the lengths and checksums in first. The
// transport checksum then holds only the sum of the pseudo header, as VIRTIO_NET_HDR_F_NEEDS_CSUM requires.
func (p *groPacket) end(first []byte, n int) {
	if n == 1 {
		p.header = vnetHeader{}
		return
	}
	p.header.flags = unix.VIRTIO_NET_HDR_F_NEEDS_CSUM
	p.header.headers = uint16(p.headersLen)
	p.header.segment = uint16(p.segment)
	p.header.sumStart = uint16(p.ipLen)
	if p.ipLen == ipv4Header {
		binary.BigEndian.PutUint16(first[2:], uint16(p.length)) // total length
		first[10], first[11] = 0, 0                             // header checksum
		binary.NativeEndian.PutUint16(first[10:], ^fold(sum(first[:ipv4Header], 0)))
	} else {
		binary.BigEndian.PutUint16(first[4:], uint16(p.length-ipv6Header)) // payload length
	}
	if !p.isTCP() {
		binary.BigEndian.PutUint16(first[p.ipLen+4:], uint16(p.length-p.ipLen)) // UDP length
	}
	binary.NativeEndian.PutUint16(first[p.ipLen+int(p.header.sumOffset):], fold(pseudoHeaderSum(first, p.ipLen, p.protocol)))
}
