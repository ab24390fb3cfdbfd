package wgfast

import (
	"errors"
	"os"

	"golang.zx2c4.com/wireguard/tun"
)

// frameSource reads the interface. It is not safe for concurrent use.
type frameSource interface {
	// read appends packets to frames. more says that further packets are probably waiting. If wait is false, a source
	// that polls returns at once, even without a packet.
	read(frames []*frame, wait bool) (_ []*frame, more bool, err error)
	// polls reports whether read can return without a packet.
	polls() bool
}

// deviceSource is the frameSource for any tun.Device. Such a device returns single packets, which deviceSource joins
// into frames with several segments.
type deviceSource struct {
	tun   tun.Device
	bufs  [][]byte
	sizes []int
}

func newDeviceSource(d *Device) *deviceSource {
	count := min(d.tun.BatchSize(), maxBatch)
	return &deviceSource{d.tun, buffers(count, headerSize+d.maxPacketSize), make([]int, count)}
}

func (*deviceSource) polls() bool { return false }

// read implements frameSource. It always waits for a packet.
func (s *deviceSource) read(frames []*frame, _ bool) ([]*frame, bool, error) {
	n, err := s.tun.Read(s.bufs, s.sizes, headerSize)
	for i := 0; i < n; {
		f := s.coalesce(i, n)
		frames = append(frames, f)
		i = i + f.segments()
	}
	if errors.Is(err, tun.ErrTooManySegments) { // segments were lost, but the interface still works
		err = nil
	}
	more := n >= bulkSegments // a large batch suggests a backlog
	return frames, more, err
}

func (s *deviceSource) packet(i int) []byte { return s.bufs[i][headerSize:][:s.sizes[i]] }

// coalesce copies packet i of the n packets of a read into a frame. It appends the following packets as long as they
// could be segments of the same GSO packet: they are of the same flow and size, and only the last may be shorter. The
// queue then handles one frame, and another CPU reads contiguous memory.
func (s *deviceSource) coalesce(i, n int) *frame {
	first := s.packet(i)
	end := i + 1
	size := len(first)
	for ; end < n && s.sizes[end-1] == len(first); end++ {
		next := s.packet(end)
		if len(next) > len(first) || size+len(next) > maxPacket || !sameFlow(first, next) {
			break
		}
		size += len(next)
	}
	f := newFrame(size)
	if end > i+1 {
		f.gso.Segment = len(first)
	}
	for at := 0; i < end; i++ {
		at += copy(f.packet[at:], s.packet(i))
	}
	return f
}

// readInterface queues and sends the packets of the interface until the interface is closed.
func (d *Device) readInterface() {
	var (
		in     = newFrameSource(d)
		frames []*frame
		spare  []*frame // swaps with frames during a diversion, to save an allocation
	)
	for wait := true; ; {
		var more bool
		var err error
		frames, more, err = in.read(frames[:0], wait)
		// With Device.Divert, a callback sees each packet first, and may take the packet out of the data path.
		if take := d.take.Load(); take != nil {
			kept := divert(spare[:0], frames, *take)
			spare = frames
			frames = kept
		}
		again := d.sender.serve(frames, more, in.polls()) // another burst is ready, so the next read must not block
		wait = !again
		clear(frames)
		if err != nil {
			if !errors.Is(err, os.ErrClosed) {
				d.reportError("read from the interface", err)
			}
			return
		}
	}
}

// deviceWriter writes to a tun.Device, which does not say which packets it refused.
type deviceWriter struct {
	tun   writer
	drops *drops
}

func (w deviceWriter) Write(bufs [][]byte, offset int) (int, error) {
	n, err := w.tun.Write(bufs, offset)
	if err != nil {
		w.drops.add(dropInterfaceWrite, max(len(bufs)-n, 1))
	}
	return n, err
}
