package wgfast

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/nonblock"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/tunif"
)

// These constants limit one call of read, after which a burst is sent. Both limits exceed a burst, so that the
// backlog moves from the kernel's FIFO into the flow queues.
const (
	maxReadPackets = 2 * maxBatch
	maxReadBytes   = 1 << 20
)

// sparseWakeups detects sparse traffic. The reader normally reads until the interface is empty, and then sends. For a
// single packet, the last read finds nothing and only delays the packet. So after sparseWakeups successive wake-ups that
// each brought a single packet, the reader sends the first packet of a wake-up before it reads again.
const sparseWakeups = 8

// kernelSource reads a TUN interface of the kernel, which hands over up to 64 KiB of a flow as one packet.
type kernelSource struct {
	raw     syscall.RawConn
	device  *Device
	next    *frame                // the buffer for the next read
	yielder *nonblock.Yielder     // lets the runtime poll the network while the reader never blocks
	readAll func(fd uintptr) bool // drain, as the callback of raw.Read

	hasRead       bool // a packet was read since the last wait for the interface
	singleWakeups int  // the successive wake-ups for a single packet, up to sparseWakeups

	// These fields belong to the current call of read.
	frames []*frame // the result so far
	wait   bool     // the caller waits for a packet if the interface is empty
	more   bool     // drain has stopped at a limit, so further packets are probably waiting
	failed bool     // a read has failed
}

// newFrameSource returns a kernelSource if the interface has virtio headers, which describe GSO packets. For any other
// interface it returns a deviceSource.
func newFrameSource(d *Device) frameSource {
	raw := tunif.RawConn(d.tun)
	if raw == nil {
		return newDeviceSource(d)
	}
	s := &kernelSource{
		raw:     raw,
		device:  d,
		next:    newFrame(tunif.HeaderSize + maxPacket),
		yielder: nonblock.NewYielder(),
	}
	s.readAll = s.drain // stored because each method value allocates
	return s
}

// newWriter returns a tunif.Writer if the interface has virtio headers.
func newWriter(t tun.Device, disabled offload.Disabled, d *drops) writer {
	if raw := tunif.RawConn(t); raw != nil {
		return tunif.NewWriter(raw, disabled, &d[dropInterfaceWrite], &d[offloadRefused])
	}
	return deviceWriter{t, d}
}

func (*kernelSource) polls() bool { return true }

// read implements frameSource. If the raw read fails without a packet and the caller waits, read repeats the read
// through the tun.Device, whose wrappers decide what the error means.
func (s *kernelSource) read(frames []*frame, wait bool) ([]*frame, bool, error) {
	s.frames = frames
	s.wait = wait
	s.more = false
	s.failed = false
	s.yielder.Yield()
	if err := s.raw.Read(s.readAll); err != nil {
		s.failed = true
	}
	if s.failed && wait && len(s.frames) == 0 {
		return newDeviceSource(s.device).read(frames, wait)
	}
	return s.frames, s.more, nil
}

// drain reads until the interface is empty, probably empty, or a limit is reached. If drain reports false, the runtime calls it
// again when the interface is readable.
func (s *kernelSource) drain(fd uintptr) bool {
	bytes := 0
	for reads := 0; reads < maxReadPackets && bytes < maxReadBytes; reads++ {
		buf := s.next.buf[:tunif.HeaderSize+maxPacket]
		n, errno := nonblock.Call(unix.SYS_READ, fd, unsafe.Pointer(&buf[0]), len(buf), 0)
		switch errno {
		case 0:
			bytes += n
			s.add(buf[:n])
			if s.countPacket() {
				return true
			}
		case unix.EAGAIN: // the interface is empty
			if len(s.frames) > 0 || !s.wait {
				return true
			}
			s.hasRead = false
			s.yielder.Idle()
			return false
		case unix.EINVAL: // a packet that the kernel cannot describe (tun_put_user in drivers/net/tun.c)
			s.device.sender.count(dropBadOffload, 1)
		case unix.EINTR: // read again
		default:
			s.failed = true
			return true
		}
	}
	s.more = true
	return true
}

// countPacket updates singleWakeups for the packet that was just read. It reports whether that packet is probably the
// only packet of this wake-up.
func (s *kernelSource) countPacket() (single bool) {
	if s.hasRead {
		s.singleWakeups = 0
		return false
	}
	s.hasRead = true
	s.singleWakeups = min(s.singleWakeups+1, sparseWakeups)
	return s.singleWakeups == sparseWakeups
}

// add appends the packet that was read into s.next. A short packet is copied to a smaller frame, to save memory.
func (s *kernelSource) add(b []byte) {
	layout, ok := tunif.ParseGSO(b)
	if !ok {
		s.device.sender.count(dropBadOffload, 1)
		return
	}
	f := s.next
	// s.next has the largest size of frame. A packet that fits the next smaller size is copied, and s.next is used again.
	// A longer packet keeps the buffer into which it was read.
	if packet := b[tunif.HeaderSize:]; len(packet) <= frameSizes[f.sizeClass-1] {
		f = frameOf(packet)
	} else {
		f.packet = packet
		s.next = newFrame(tunif.HeaderSize + maxPacket)
	}
	f.gso = layout
	s.frames = append(s.frames, f)
}
