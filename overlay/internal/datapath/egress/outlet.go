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

// Outlet is a queue of packets that leave as they are. Its methods are safe for concurrent use.
type Outlet struct {
	sender *Sender
	sink   Sink

	// Guarded by the Sender's lock.
	queue Queue
	limit BurstLimit

	// The one burst that is on its way to the sink. The queue is paused meanwhile, which keeps the order.
	runs    []fq.Run[Packet]
	packets [][]byte
	classes []byte // the TOS byte of each
	sent    int    // packets
}

// NewOutlet returns an empty Outlet. It needs no closing.
func (s *Sender) NewOutlet(sink Sink) *Outlet {
	o := &Outlet{sender: s, sink: sink, limit: fq.MaxBurst}
	o.queue.Peer = o
	return o
}

// Send queues copies of packets of one flow, and sends if it may. If tos is ECN-capable, the AQM marks them instead of dropping them.
func (o *Outlet) Send(packets [][]byte, flow uint32, tos byte) {
	var few [4]*segments
	list := few[:0]
	for len(packets) > 0 {
		s := newSegments(packets)
		s.Flow, s.tos, s.ECT = flow, tos, tos&udp.ECNMask != udp.NotECT
		list, packets = append(list, s), packets[s.Segments:]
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
	s, bytes := o.sender, 0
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
			o.packets, o.classes, bytes = append(o.packets, packet), append(o.classes, class), bytes+len(packet)
		}
	}
	s.Queues.Pause(&o.queue, true)
	if o.writeLocked() || s.closed {
		if full {
			o.limit.Increase()
		}
		o.finishLocked()
		return
	}
	o.limit.Decrease(bytes)
	s.Go(o.writeRest) // ends when the sink has taken the burst
}

// writeLocked releases the lock meanwhile, and reports false if the sink is full before the last packet.
func (o *Outlet) writeLocked() bool {
	o.sender.Unlock()
	defer o.sender.Lock()
	return WriteByClass(o.packets, o.classes, &o.sent, o.sink.Write)
}

// writeRest waits for the sink on a goroutine that serves no other queue.
func (o *Outlet) writeRest() {
	s := o.sender
	for done := false; !done; s.Unlock() {
		o.sink.Wait()
		s.Lock()
		if done = o.writeLocked() || s.closed; done {
			o.finishLocked()
			s.WakeLocked()
		}
	}
}

func (o *Outlet) finishLocked() {
	for _, r := range o.runs {
		r.Value.Drop(r.Count, fq.Trimmed)
	}
	clear(o.runs)
	clear(o.packets)
	o.runs, o.packets, o.classes, o.sent = o.runs[:0], o.packets[:0], o.classes[:0], 0
	o.sender.Queues.Pause(&o.queue, false)
}

// WriteByClass writes the packets from *sent on, those with one TOS byte together, and advances *sent. It reports false
// if write has not taken all.
func WriteByClass(packets [][]byte, classes []byte, sent *int, write func(packets [][]byte, tos byte) int) bool {
	for *sent < len(packets) {
		class, end := classes[*sent], *sent+1
		for end < len(packets) && classes[end] == class {
			end++
		}
		if *sent += write(packets[*sent:end], class); *sent < end {
			return false
		}
	}
	return true
}

// segments are packets of one size and a last one that may be shorter, back to back, as UDP GSO wants them.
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

// segmentPools has segments by the binary logarithm of their capacity.
var segmentPools [bits.UintSize]sync.Pool

// newSegments copies one or more packets from the first on.
func newSegments(packets [][]byte) *segments {
	n, size, total := 1, len(packets[0]), len(packets[0])
	for ; n < len(packets) && len(packets[n-1]) == size && len(packets[n]) <= size && total+size <= maxSegmentBytes; n++ {
		total += len(packets[n])
	}
	class := bits.Len(uint(max(total, 1) - 1))
	s, ok := segmentPools[class].Get().(*segments)
	if !ok {
		s = &segments{data: make([]byte, 1<<class)}
	}
	s.data = s.data[:0]
	for _, p := range packets[:n] {
		s.data = append(s.data, p...)
	}
	s.Value, s.Segments, s.pending, s.Size, s.LastSize, s.Memory = s, n, n, size, len(packets[n-1]), cap(s.data)+segmentsOverhead
	return s
}

// Drop implements Packet.
func (s *segments) Drop(n int, _ fq.Reason) {
	if s.pending -= n; s.pending == 0 {
		segmentPools[bits.Len(uint(cap(s.data)-1))].Put(s)
	}
}
