package wgdev

import (
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/fq"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgfast"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Queues are the send queues of a device. The methods are those of wgfast.Device, and safe for concurrent use.
type Queues struct {
	device *userspace
	fast   *wgfast.Device
}

// QueuesOf returns nil for a device without queues. Only wgfast has them.
func QueuesOf(d Device) *Queues {
	if u, ok := d.(*userspace); ok {
		if f, ok := u.driver.(*fast); ok {
			return &Queues{u, f.dev}
		}
	}
	return nil
}

// QueueState describes the queues.
type QueueState struct {
	Peers        map[trust.ExchangeKey]fq.Stats // those for which a packet was queued
	Counters     map[string]uint64              // drops by reason, and ECN marks
	Drops, Marks uint64                         // also of removed peers
}

// State returns the state of all queues.
func (q *Queues) State() QueueState {
	s := q.fast.Queues()
	out := QueueState{make(map[trust.ExchangeKey]fq.Stats, len(s.Peers)), s.Counters, s.Drops, s.Marks}
	for key, stats := range s.Peers {
		out.Peers[trust.ExchangeKey(key)] = stats
	}
	return out
}

// SetPeerRate limits what is sent to one peer, in bits a second. 0 removes the limit.
func (q *Queues) SetPeerRate(key trust.ExchangeKey, rate int64) {
	q.fast.SetPeerRate(wgfast.Key(key), rate)
}

// Load is the queue of a peer that gets traffic.
type Load struct {
	Peer trust.GatewayID
	Key  trust.ExchangeKey
	fq.Stats
}

// Busy returns a channel that signals when TakeBusy has a peer to return.
func (q *Queues) Busy() <-chan struct{} { return q.fast.Busy() }

// TakeBusy returns the peers to which 8 KiB or more were sent since it last returned them.
func (q *Queues) TakeBusy() (loads []Load) {
	known := q.device.table.Load().peers
	for key, stats := range q.fast.TakeBusy() {
		if id, ok := known[trust.ExchangeKey(key)]; ok {
			loads = append(loads, Load{id, trust.ExchangeKey(key), stats})
		}
	}
	return loads
}
