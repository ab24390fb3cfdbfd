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

	hostPackets = 10240 // the most waiting packets of all flows together: the default limit of tc-fq_codel(8)
)

// HostLink is one direction of a host's access link. Its flows, which F identifies, get equal shares of the rate, by
// self-clocked fair queueing (Golestani, 1994). As in FQ-CoDel, the packet of a sparse flow goes first (RFC 8290).
// A HostLink only takes packets that have a Size. The zero value is usable.
//
// The caller passes each packet to Arrive, and calls Leave at the time that Next returns.
type HostLink[F comparable] struct {
	Rate int64 // bits per second; 0: unlimited. It may be changed between calls.
	// FlowQueue is the number of full frames that a flow may always queue. A flow may queue more while all waiting packets
	// together take less than 100 ms to send.
	FlowQueue int

	// Each packet has a tag, and the waiting packet with the lowest tag is sent next. The tag of a busy flow's packet is the
	// tag of its predecessor plus its own size, so all busy flows send the same number of bytes. A tag is thus a virtual
	// time that counts bytes. It has the type time.Duration only because it is stored in Packet.due.
	virtual time.Duration       // the highest tag that was sent
	tags    map[F]time.Duration // the tag of each flow's last packet
	prune   int                 // the size of tags above which idle flows are removed
	waiting flight              // the packets behind sending
	bytes   int                 // the total size of the waiting packets
	serial  uint64              // the last Packet.serial that was assigned
	sending Packet              // the packet on the wire; it has the size 0 if the link is idle
	free    time.Duration       // when that packet has been sent completely
}

// Arrive queues a packet, or reports that the queue is full.
func (l *HostLink[F]) Arrive(flow F, now time.Duration, packet Packet) (queued bool) {
	last, known := l.tags[flow]
	if l.isFull(last) {
		return false
	}
	if l.tags == nil {
		l.tags = make(map[F]time.Duration)
	} else if len(l.tags) > l.prune {
		// A flow whose tag is behind the virtual time has no waiting packet. Doubling the limit keeps these sweeps rare.
		maps.DeleteFunc(l.tags, func(_ F, tag time.Duration) bool { return tag < l.virtual })
		l.prune = 2*len(l.tags) + 64
	}
	l.serial++
	packet.serial = l.serial
	packet.due = l.virtual - 1 // The packet of a new or sparse flow goes before the packets of busy flows.
	if known {
		packet.due = max(packet.due, last+time.Duration(packet.Size))
	}
	l.tags[flow] = packet.due
	if l.sending.Size == 0 { // The link is idle.
		l.free = max(l.free, now)
		l.send(packet)
		return true
	}
	l.waiting = append(l.waiting, packet)
	l.bytes += packet.Size
	heap.Fix(&l.waiting, len(l.waiting)-1) // heap.Push would allocate
	return true
}

// isFull reports whether the link must drop the next packet of a flow whose last packet has the given tag. Up to the limit
// hostPackets, the link drops only while it is congested, and only from flows that have queued more than FlowQueue frames.
func (l *HostLink[F]) isFull(lastTag time.Duration) bool {
	if len(l.waiting) >= hostPackets {
		return true
	}
	congested := l.Rate > 0 && Airtime(l.Rate, l.bytes) > rateQueue
	return congested && int64(lastTag-l.virtual) > int64(l.FlowQueue*fullFrame) // The difference is the flow's backlog in bytes.
}

// send puts a packet on the wire at the time l.free.
func (l *HostLink[F]) send(packet Packet) {
	l.sending = packet
	l.virtual = max(l.virtual, packet.due)
	if l.Rate > 0 {
		l.free += Airtime(l.Rate, packet.Size)
	}
}

// Next returns when the next packet leaves. ok is false if the link is idle.
func (l *HostLink[F]) Next() (at time.Duration, ok bool) { return l.free, l.sending.Size > 0 }

// Leave returns the packet that Next has announced, and begins to send the next waiting packet.
func (l *HostLink[F]) Leave() Packet {
	left := l.sending
	l.sending = Packet{}
	if len(l.waiting) > 0 {
		l.bytes -= l.waiting[0].Size
		l.send(l.waiting[0])
		heap.Pop(&l.waiting)
	}
	return left
}
