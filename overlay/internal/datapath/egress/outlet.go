package egress

import (
	"math/bits"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/fq"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// Sink takes the packets of an Outlet. One goroutine at a time calls it.
type Sink interface {
	// Write never blocks. It may change the packets, and returns how many it has taken. tos has CE if the AQM has marked them.
	Write(packets [][]byte, tos byte) (taken int)
	// Wait returns when Write may have room again, and after 10 ms at the latest.
	Wait()
	// Overhead is how many bytes the underlay adds to a packet. It is called under the Sender's lock.
	Overhead() int
}

// Outlet is a Destination that passes its packets unchanged to a Sink. Its methods are safe for concurrent use.
//
// Send queues packets. When the Sender gives the Outlet its turn, SendBurstLocked dequeues a burst and writes it to the
// sink. If the sink is full, a separate goroutine waits for room and writes the rest.
type Outlet struct {
	sender *Sender
	sink   Sink

	// Guarded by the Sender's lock.
	queue Queue
	limit BurstLimit

	// The one burst that is on its way to the sink. The queue is paused meanwhile, which keeps the order.
	runs    []fq.Run[Packet]
	packets [][]byte
	classes []byte // the TOS byte of each packet
	sent    int    // how many of the packets the sink has taken
}

// NewOutlet returns an empty Outlet. It needs no closing.
func (s *Sender) NewOutlet(sink Sink) *Outlet {
	o := &Outlet{sender: s, sink: sink, limit: fq.MaxBurst}
	o.queue.Peer = o
	return o
}

// Send queues copies of the packets of one flow, and sends a burst if a queue is ready. If tos is ECN-capable, the AQM
// marks the packets instead of dropping them.
func (o *Outlet) Send(packets [][]byte, flow uint32, tos byte) {
	var few [4]*segments
	list := few[:0]
	for len(packets) > 0 {
		s := newSegments(packets)
		s.Flow = flow
		s.tos = tos
		s.ECT = tos&udp.ECNMask != udp.NotECT
		list = append(list, s)
		packets = packets[s.Segments:]
	}
	o.sender.Lock()
	defer o.sender.Unlock()
	now := o.sender.Now()
	for _, s := range list {
		o.sender.Queues.Enqueue(&o.queue, &s.Packet, now)
	}
	o.sender.SendLocked()
}

// SendBurstLocked implements Destination.
func (o *Outlet) SendBurstLocked(now time.Duration) {
	s := o.sender
	bytes := 0
	var full bool
	o.runs, _, full = s.DequeueLocked(&o.queue, now, o.limit, o.sink.Overhead(), o.runs)
	for _, r := range o.runs {
		p := r.Value.(*segments)
		class := p.tos
		if r.Mark {
			class |= udp.CE
		}
		for i := r.First; i < r.First+r.Count; i++ {
			packet := p.data[i*p.Size : min((i+1)*p.Size, len(p.data))]
			o.packets = append(o.packets, packet)
			o.classes = append(o.classes, class)
			bytes += len(packet)
		}
	}
	// The write releases the lock, so pause the queue: no other goroutine may start a second burst meanwhile.
	s.Queues.Pause(&o.queue, true)
	if o.writeLocked() || s.closed {
		if full { // the sink had room for a burst of the maximum size, so try a larger burst
			o.limit.Increase()
		}
		o.finishLocked()
		return
	}
	// The sink is full.
	o.limit.Decrease(bytes)
	s.Go(o.writeRest) // ends when the sink has taken the burst
}

// writeLocked writes the rest of the burst to the sink, and reports whether the sink has taken all of it.
// It releases the Sender's lock during the write.
func (o *Outlet) writeLocked() bool {
	o.sender.Unlock()
	defer o.sender.Lock()
	return WriteByClass(o.packets, o.classes, &o.sent, o.sink.Write)
}

// writeRest waits until the sink has taken the rest of the burst, or the Sender is closed. It runs on its own goroutine,
// so that a full sink holds up no other queue.
func (o *Outlet) writeRest() {
	s := o.sender
	for done := false; !done; {
		o.sink.Wait()
		s.Lock()
		done = o.writeLocked() || s.closed
		if done {
			o.finishLocked()
			s.WakeLocked()
		}
		s.Unlock()
	}
}

// finishLocked releases the buffers of the burst, and resumes the queue.
func (o *Outlet) finishLocked() {
	for _, r := range o.runs {
		r.Value.Drop(r.Count, fq.Trimmed) // only returns the buffer to its pool; no drop is counted
	}
	clear(o.runs)
	clear(o.packets)
	o.runs = o.runs[:0]
	o.packets = o.packets[:0]
	o.classes = o.classes[:0]
	o.sent = 0
	o.sender.Queues.Pause(&o.queue, false)
}

// WriteByClass writes packets[*sent:] and advances *sent. classes has the TOS byte of each packet, and consecutive packets
// with the same TOS byte share one call of write. It reports whether write has taken all packets.
func WriteByClass(packets [][]byte, classes []byte, sent *int, write func(packets [][]byte, tos byte) int) bool {
	for *sent < len(packets) {
		class := classes[*sent]
		end := *sent + 1
		for end < len(packets) && classes[end] == class {
			end++
		}
		*sent += write(packets[*sent:end], class)
		if *sent < end {
			return false
		}
	}
	return true
}

// segments is one entry of an Outlet's queue. It holds several packets back to back, as UDP GSO wants them: all packets
// have the same size, except that the last packet may be shorter.
type segments struct {
	fq.Packet[Packet]
	data    []byte
	tos     byte
	pending int // segments that are neither sent nor dropped
}

const (
	maxSegmentBytes  = 1 << 16
	segmentsOverhead = 128 // about the size of the struct, for the memory limit
)

// segmentPools has unused segments. The index is the binary logarithm of their buffer's capacity.
var segmentPools [bits.UintSize]sync.Pool

// newSegments copies as many of the leading packets as fit into one segments value, and at least one packet.
func newSegments(packets [][]byte) *segments {
	size := len(packets[0])
	total := size
	n := 1
	for ; n < len(packets); n++ {
		previousIsShort := len(packets[n-1]) != size // only the last segment may be shorter
		if previousIsShort || len(packets[n]) > size || total+size > maxSegmentBytes {
			break
		}
		total += len(packets[n])
	}
	pool := bits.Len(uint(max(total, 1) - 1)) // 1<<pool is the smallest power of two that holds total
	s, ok := segmentPools[pool].Get().(*segments)
	if !ok {
		s = &segments{data: make([]byte, 1<<pool)}
	}
	s.data = s.data[:0]
	for _, p := range packets[:n] {
		s.data = append(s.data, p...)
	}
	s.Value = s
	s.Segments = n
	s.pending = n
	s.Size = size
	s.LastSize = len(packets[n-1])
	s.Memory = cap(s.data) + segmentsOverhead
	return s
}

// Drop implements Packet. It returns the buffer to its pool when no segment is pending.
func (s *segments) Drop(n int, _ fq.Reason) {
	s.pending -= n
	if s.pending == 0 {
		segmentPools[bits.Len(uint(cap(s.data)-1))].Put(s)
	}
}
