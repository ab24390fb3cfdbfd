package wgfast

import (
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/fq"
)

// sendCounter counts packets of the host that were dropped for other reasons than congestion.
type sendCounter int

const (
	dropNoSession    sendCounter = iota // the packet was queued for a peer that has no usable session
	dropNoRoute                         // no peer has the destination, or the peer was removed
	dropBadOffload                      // the virtio header is invalid, or the kernel could not describe the packet
	dropSocketClosed                    // the socket was full, and the sender was closed or the peer was removed
	sendCounters                        // the number of counters
)

// sendCounterNames are stable: docs/reference/metrics.md explains them.
var sendCounterNames = [sendCounters]string{
	dropNoSession:    "no_session",
	dropNoRoute:      "no_route",
	dropBadOffload:   "malformed",
	dropSocketClosed: "socket_closed",
}

func (s *sender) count(c sendCounter, n int) { s.counters[c].Add(uint64(n)) }

// Drop implements egress.Packet: it releases segments that the queue has dropped. Drop counts only the reason fq.Trimmed,
// which this package causes when a peer has no usable session. A dropped keepalive is not counted, because the host did
// not send it.
func (f *frame) Drop(segments int, why fq.Reason) {
	if why == fq.Trimmed && len(f.packet) > 0 {
		f.peer.device.sender.count(dropNoSession, segments)
	}
	f.release(segments)
}

// QueueState describes the send queues of a device.
type QueueState struct {
	Peers        map[Key]fq.Stats  // the peers for which a packet was queued
	Counters     map[string]uint64 // drops by reason, and ECN marks
	Drops, Marks uint64            // the totals of all queues, including removed peers
}

// Queues returns the state of the send queues.
func (d *Device) Queues() QueueState {
	s := d.sender
	out := QueueState{Peers: make(map[Key]fq.Stats)}
	out.Counters, out.Drops, out.Marks = s.Counters()
	for c, name := range sendCounterNames {
		out.Counters[name] = s.counters[c].Load()
	}
	out.Drops += s.counters[dropNoSession].Load()
	d.mu.Lock()
	defer d.mu.Unlock()
	for key, p := range d.peers {
		s.Lock()
		stats := p.out.queue.Stats(s.Now())
		s.Unlock()
		if stats != (fq.Stats{}) {
			out.Peers[key] = stats
		}
	}
	return out
}

// SetPeerRate limits the rate to one peer, as egress.Sender.SetRate does for all peers. It ignores an unknown
// peer.
func (d *Device) SetPeerRate(public Key, rate int64) {
	d.withPeer(public, func(p *Peer) {
		s := d.sender
		s.Lock()
		defer s.Unlock()
		s.Queues.SetQueueRate(&p.out.queue, rate)
		s.WakeLocked()
	})
}

// Package shaping probes the delay only of paths that carry traffic. It waits for a signal on Device.Busy, and then
// fetches the busy peers with Device.TakeBusy.

// busyBytes is the number of bytes sent after which a peer is busy. One probe for so many bytes adds 2 % of traffic.
const busyBytes = 8 << 10

// noteBusyLocked lists a peer for TakeBusy, once busyBytes were sent to the peer since TakeBusy last returned that peer.
func (s *sender) noteBusyLocked(p *Peer) {
	out := &p.out
	if out.busy || out.removed || out.queue.Sent()-out.reported < busyBytes {
		return
	}
	out.busy = true
	s.busy = append(s.busy, p)
	select {
	case s.busySignal <- struct{}{}:
	default: // a signal is already pending
	}
}

// Busy returns a channel that is signalled when TakeBusy has a peer to return.
func (d *Device) Busy() <-chan struct{} { return d.sender.busySignal }

// TakeBusy returns the peers to which 8 KiB or more were sent since it last returned them.
func (d *Device) TakeBusy() map[Key]fq.Stats {
	s := d.sender
	s.Lock()
	defer s.Unlock()
	out := make(map[Key]fq.Stats, len(s.busy))
	now := s.Now()
	for _, p := range s.busy {
		p.out.busy = false
		p.out.reported = p.out.queue.Sent()
		out[p.keys.public] = p.out.queue.Stats(now)
	}
	s.busy = slices.Delete(s.busy, 0, len(s.busy))
	return out
}
