package shaper

import (
	"container/heap"
	"maps"
	"time"
)

const (
	// SendQueue is HostLink.FlowQueue for an upload. It is Linux's default txqueuelen
	// (DEFAULT_TX_QUEUE_LEN in include/net/pkt_sched.h); local sockets wait before they fill it.
	SendQueue = 1000
	// ReceiveQueue is HostLink.FlowQueue for a download.
	ReceiveQueue = rateFrames

	hostPackets = 10240 // of all flows: the default limit of tc-fq_codel(8)
)

// HostLink is one direction of a host's access link. Its flows, which F identifies, get equal shares of the rate, by
// self-clocked fair queueing (Golestani, 1994). As in FQ-CoDel, the packet of a sparse flow goes first (RFC 8290).
// It takes packets with a Size. The zero value is usable.
type HostLink[F comparable] struct {
	Rate int64 // bits per second; 0: unlimited. It may be changed between calls.
	// FlowQueue is the number of full frames that a flow may always queue. It may queue more while the link holds less than 100 ms.
	FlowQueue int

	// A tag is a virtual time, which counts the bytes that a busy flow has sent. It takes the place of Packet.due.
	virtual time.Duration       // the highest tag that was sent
	tags    map[F]time.Duration // of each flow's last packet
	prune   int                 // the size of tags at which idle flows are removed
	waiting flight
	bytes   int // of waiting
	serial  uint64
	sending Packet        // has the size 0 if the link is idle
	free    time.Duration // when that packet is sent
}

// Arrive queues a packet, or reports that the queue is full.
func (l *HostLink[F]) Arrive(flow F, now time.Duration, packet Packet) (queued bool) {
	last, known := l.tags[flow]
	if len(l.waiting) >= hostPackets || l.Rate > 0 && Airtime(l.Rate, l.bytes) > rateQueue && int64(last-l.virtual) > int64(l.FlowQueue*fullFrame) {
		return false
	}
	if l.tags == nil {
		l.tags = make(map[F]time.Duration)
	} else if len(l.tags) > l.prune {
		maps.DeleteFunc(l.tags, func(_ F, tag time.Duration) bool { return tag < l.virtual })
		l.prune = 2*len(l.tags) + 64
	}
	l.serial++
	if packet.due, packet.serial = l.virtual-1, l.serial; known {
		packet.due = max(packet.due, last+time.Duration(packet.Size))
	}
	l.tags[flow] = packet.due
	if l.sending.Size == 0 {
		l.free = max(l.free, now)
		l.send(packet)
		return true
	}
	l.waiting, l.bytes = append(l.waiting, packet), l.bytes+packet.Size
	heap.Fix(&l.waiting, len(l.waiting)-1)
	return true
}

func (l *HostLink[F]) send(packet Packet) {
	if l.sending, l.virtual = packet, max(l.virtual, packet.due); l.Rate > 0 {
		l.free += Airtime(l.Rate, packet.Size)
	}
}

// Next is when the next packet leaves.
func (l *HostLink[F]) Next() (at time.Duration, ok bool) { return l.free, l.sending.Size > 0 }

// Leave returns the packet that Next has announced.
func (l *HostLink[F]) Leave() Packet {
	left := l.sending
	if l.sending = (Packet{}); len(l.waiting) > 0 {
		l.bytes -= l.waiting[0].Size
		l.send(l.waiting[0])
		heap.Pop(&l.waiting)
	}
	return left
}
