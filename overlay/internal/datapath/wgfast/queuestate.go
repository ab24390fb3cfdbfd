package wgfast

import (
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/fq"
)

// sendCounter counts packets of the host that were dropped or marked.
type sendCounter int

const (
	dropCoDel sendCounter = iota
	dropOverflow
	dropExpired
	dropNoSession
	dropNoRoute
	dropBadOffload
	dropSocketClosed
	markedECN
	sendCounters
)

// sendCounterNames are stable: docs/queueing.md explains them.
var sendCounterNames = [sendCounters]string{
	dropCoDel: "codel", dropOverflow: "overflow", dropExpired: "expired", dropNoSession: "no_session",
	dropNoRoute: "no_route", dropBadOffload: "malformed", dropSocketClosed: "socket_closed", markedECN: "ecn_marked",
}

var queueDrops = [...]sendCounter{fq.Congested: dropCoDel, fq.Overflow: dropOverflow, fq.Expired: dropExpired, fq.Trimmed: dropNoSession}

func (s *sender) count(c sendCounter, n int) { s.counters[c].Add(uint64(n)) }

// drop is called by the queue. A keepalive is no packet of the host.
func (s *sender) drop(f *frame, segments int, why fq.Reason) {
	if len(f.packet) > 0 {
		s.count(queueDrops[why], segments)
	}
	f.release(segments)
}

// QueueState describes the send queues of a device.
type QueueState struct {
	Peers        map[Key]fq.Stats  // those for which a packet was queued
	Counters     map[string]uint64 // drops by reason, and ECN marks
	Drops, Marks uint64            // of the queues: also of removed peers
}

// Queues returns the state of the send queues.
func (d *Device) Queues() QueueState {
	s := d.sender
	out := QueueState{Peers: make(map[Key]fq.Stats), Counters: make(map[string]uint64), Marks: s.counters[markedECN].Load()}
	for c, name := range sendCounterNames {
		out.Counters[name] = s.counters[c].Load()
	}
	for _, c := range queueDrops {
		out.Drops += s.counters[c].Load()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for key, p := range d.peers {
		s.mu.Lock()
		stats := p.out.queue.Stats(d.now())
		s.mu.Unlock()
		if stats != (fq.Stats{}) {
			out.Peers[key] = stats
		}
	}
	return out
}

// SetRate limits what is sent to all peers together, in bits a second with the overhead of the underlay. 0 removes
// the limit.
func (d *Device) SetRate(rate int64) {
	s := d.sender
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queues.SetRate(rate)
	s.wakeLocked()
}

// SetPeerRate is SetRate for one peer. It does nothing for an unknown one.
func (d *Device) SetPeerRate(public Key, rate int64) {
	d.with(public, func(p *Peer) {
		s := d.sender
		s.mu.Lock()
		defer s.mu.Unlock()
		s.queues.SetQueueRate(&p.out.queue, rate)
		s.wakeLocked()
	})
}

// busyBytes is how much makes a peer busy. A delay probe for so many bytes adds 2 %.
const busyBytes = 8 << 10

func (s *sender) noteBusyLocked(p *Peer) {
	if o := &p.out; !o.busy && !o.removed && o.queue.Sent()-o.reported >= busyBytes {
		o.busy, s.busy = true, append(s.busy, p)
		select {
		case s.loaded <- struct{}{}:
		default:
		}
	}
}

// Busy receives when TakeBusy has a peer to return.
func (d *Device) Busy() <-chan struct{} { return d.sender.loaded }

// TakeBusy returns the peers to which 8 KiB or more were sent since it last returned them.
func (d *Device) TakeBusy() map[Key]fq.Stats {
	s := d.sender
	s.mu.Lock()
	defer s.mu.Unlock()
	out, now := make(map[Key]fq.Stats, len(s.busy)), d.now()
	for _, p := range s.busy {
		p.out.busy, p.out.reported = false, p.out.queue.Sent()
		out[p.relation.public] = p.out.queue.Stats(now)
	}
	s.busy = slices.Delete(s.busy, 0, len(s.busy))
	return out
}
