package tunif

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/nonblock"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Packets is a TUN interface for a caller that wants plain IP packets, and does not handle offloads. Read cuts the kernel's
// GSO packets into segments with complete checksums, and Write coalesces packets. The system calls are those of package
// nonblock, which avoids the thread switches of Go's scheduler. Safe for concurrent use.
type Packets struct {
	dev *Device
	raw syscall.RawConn

	writeMu sync.Mutex // guards writer
	writer  *Writer

	readMu   sync.Mutex // guards the rest
	yielder  *nonblock.Yielder
	fillFunc func(fd uintptr) bool // fill, stored because each method value allocates
	buf      []byte                // the virtio header and the packet of the last read(2)
	packet   []byte                // the packet within buf
	gso      GSO                   // how to segment packet
	left     int                   // segments of packet that are not returned yet

	// The arguments and the result of the current call of Read.
	bufs  [][]byte
	sizes []int
	count int
}

// NewPackets takes over an interface that wireguard-go opened with virtio headers.
func NewPackets(t tun.Device) (*Packets, error) {
	p := &Packets{dev: New(t), raw: RawConn(t), yielder: nonblock.NewYielder(), buf: make([]byte, HeaderSize+maxPacket)}
	if p.raw == nil {
		return nil, errors.New("the interface has no virtio headers")
	}
	// The writer has the default offloads. Its drops count as refused packets, and its second counter is not reported.
	p.writer = NewWriter(p.raw, offload.Resolve(meshtypes.Offload{}), &p.dev.refused, new(atomic.Uint64))
	p.fillFunc = p.fill
	return p, nil
}

// Read waits for a packet, and then also returns the packets that are queued, until it has more than 32 KiB. A packet
// that exceeds its buffer is dropped. After Close the error is os.ErrClosed.
func (p *Packets) Read(bufs [][]byte, sizes []int) (int, error) {
	p.readMu.Lock()
	defer p.readMu.Unlock()
	p.bufs, p.sizes, p.count = bufs, sizes, 0
	p.yielder.Yield()
	_ = p.raw.Read(p.fillFunc)
	if p.count == 0 { // The read has failed. Device.Read repeats it, and returns the proper error.
		return p.dev.Read(bufs, sizes, 0)
	}
	return p.count, nil
}

// fill reads packets and puts their segments into p.bufs. If there is no packet at all, fill reports false, and the
// runtime calls it again when the interface is readable.
func (p *Packets) fill(fd uintptr) bool {
	for bytes := 0; p.count < len(p.bufs); {
		if p.left > 0 {
			p.cut()
			continue
		}
		if p.count > 0 && bytes > maxPacket/2 {
			break
		}
		n, errno := nonblock.Call(unix.SYS_READ, fd, unsafe.Pointer(&p.buf[0]), len(p.buf), 0)
		switch errno {
		case 0:
			var ok bool
			p.gso, ok = ParseGSO(p.buf[:n])
			if !ok {
				p.dev.refused.Add(1)
				continue
			}
			p.packet = p.buf[HeaderSize:n]
			bytes += n
			p.left = p.gso.Segments(p.packet)
		case unix.EAGAIN:
			if p.count == 0 {
				p.yielder.Idle()
			}
			return p.count > 0
		case unix.EINVAL: // see isPacketError
			p.dev.refused.Add(1)
		case unix.EINTR: // Try again.
		default: // The interface has failed.
			return true
		}
	}
	return true
}

// cut moves the next segment to the next buffer.
func (p *Packets) cut() {
	i := p.gso.Segments(p.packet) - p.left
	p.left--
	size := p.gso.SegmentSize(p.packet, i)
	if size > len(p.bufs[p.count]) {
		p.dev.refused.Add(1)
		return
	}
	p.gso.CopySegment(p.bufs[p.count][:size], p.packet, i)
	p.sizes[p.count] = size
	p.count++
}

// Write is [Writer.Write]. The error is os.ErrClosed if the interface is closed or gone.
func (p *Packets) Write(packets [][]byte) error {
	p.writeMu.Lock()
	defer p.writeMu.Unlock()
	_, err := p.writer.Write(packets, 0)
	if errors.Is(err, unix.EBADFD) {
		return os.ErrClosed
	}
	return err
}

// Refused is how many packets could not be read or written.
func (p *Packets) Refused() uint64 { return p.dev.Refused() }

// Close removes the interface, and ends a Read.
func (p *Packets) Close() error { return p.dev.Close() }
