package wgfast

import (
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/fq"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/tunif"
)

// frame is a packet from the interface in the send queue. A GSO packet stays whole until its segments are
// encrypted. An empty frame is a keepalive.
type frame struct {
	fq.Packet[egress.Packet]
	gso       tunif.GSO // how packet divides into segments
	buf       []byte    // the whole buffer
	packet    []byte    // a slice of buf
	sizeClass int       // an index into frameSizes
	peer      *Peer     // the destination; nil if no peer has the destination address
	pending   int       // segments that are neither encrypted nor dropped; guarded by the sender's lock
}

// frameSizes are the buffer sizes of frames: for a TCP acknowledgement, a full packet, and GSO packets. The last
// size holds any read of the interface.
var frameSizes = [...]int{256, 2 << 10, 16 << 10, maxPacket + 64}

// frameOverhead is about the size of the struct, for the memory limit of the queue.
const frameOverhead = 256

var framePools [len(frameSizes)]sync.Pool

// newFrame returns a frame with room for size bytes.
func newFrame(size int) *frame {
	class := 0
	for size > frameSizes[class] {
		class++
	}
	f, ok := framePools[class].Get().(*frame)
	if !ok {
		f = &frame{buf: make([]byte, frameSizes[class]), sizeClass: class}
	}
	f.packet = f.buf[:size]
	f.gso = tunif.GSO{}
	return f
}

// frameOf returns a frame with a copy of a packet.
func frameOf(packet []byte) *frame {
	f := newFrame(len(packet))
	copy(f.packet, packet)
	return f
}

func (f *frame) free() {
	f.peer = nil
	framePools[f.sizeClass].Put(f)
}

// release records that n segments are encrypted or dropped, and frees the frame after the last segment.
func (f *frame) release(n int) {
	f.pending -= n
	if f.pending == 0 {
		f.free()
	}
}

func (f *frame) segments() int { return f.gso.Segments(f.packet) }

func (f *frame) segmentSize(i int) int { return f.gso.SegmentSize(f.packet, i) }

func (f *frame) copySegment(out []byte, i int) { f.gso.CopySegment(out, f.packet, i) }

// paddedSegment returns segment i, padded to the length of buf. A segment that needs no padding is built in place if
// possible. Any other segment is copied to buf.
//
// Building in place overwrites the end of segment i-1 with headers. ownsPrevious permits that: it says that the caller
// has already encrypted segment i-1. Other goroutines may be reading any other segment.
func (f *frame) paddedSegment(buf []byte, i int, ownsPrevious bool) []byte {
	size := f.segmentSize(i)
	if ownsPrevious && size == len(buf) {
		if segment := f.gso.CutInPlace(f.packet, i); segment != nil {
			return segment
		}
	}
	f.copySegment(buf[:size], i)
	clear(buf[size:])
	return buf
}
