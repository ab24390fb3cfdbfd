package replicate

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// A record that does not fit a datagram is gossiped as a record.Notice. A gateway that lacks that version opens an exchange
// with the sender of the notice, and then gossips the notice itself. A notice has no signature: a false one costs an exchange
// with its sender.

const (
	// fetchers is how many exchanges the notices cause at a time. A peer has at most one, so it cannot hold up the others.
	fetchers = 2
	// fetchTimeout ends an exchange with a slow peer. Other peers send the same notice.
	fetchTimeout = 5 * time.Second
	// fetchPause follows each exchange, and so limits the exchanges that false notices cause.
	fetchPause = 250 * time.Millisecond
	// maxNotices is how many notices of one peer wait. One exchange fetches all records that differ.
	maxNotices = 16
)

// notices are the notices that wait for an exchange, by their sender.
type notices struct {
	added loop.Trigger

	mu      sync.Mutex // guards all below; only the registry is called under it
	waiting map[trust.GatewayID][]record.Notice
	active  map[trust.GatewayID]bool // the senders with which an exchange runs
}

// Fetch schedules an exchange with the sender of a notice, unless the registry has that version or a later one by then.
func (e *AntiEntropy) Fetch(from trust.GatewayID, notice record.Notice) {
	if !e.lacks(notice) || !e.cfg.Peers.Knows(from) || e.cfg.Registry.OnDemand(from) {
		return
	}
	n := &e.notices
	n.mu.Lock()
	defer n.mu.Unlock()
	if list := n.waiting[from]; len(list) < maxNotices && !slices.Contains(list, notice) {
		n.waiting[from] = append(list, notice)
	}
	n.added.Fire()
}

func (e *AntiEntropy) lacks(notice record.Notice) bool {
	r, known := e.cfg.Registry.Get(notice.ID)
	return !known || r.Order().Compare(notice.Order) < 0
}

// runFetches opens the exchanges that Fetch has scheduled, until ctx ends.
func (e *AntiEntropy) runFetches(ctx context.Context) {
	n := &e.notices
	for n.added.Wait(ctx) {
		peer, found := e.nextSender()
		if !found {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, fetchTimeout)
		e.syncAll(limited, []trust.GatewayID{peer})
		cancel()
		loop.Sleep(ctx, fetchPause)
		n.mu.Lock()
		delete(n.active, peer)
		n.mu.Unlock()
		n.added.Fire()
	}
}

// nextSender takes the notices of one peer that has a record which the registry still lacks.
func (e *AntiEntropy) nextSender() (_ trust.GatewayID, found bool) {
	n := &e.notices
	n.mu.Lock()
	defer n.mu.Unlock()
	for peer, list := range n.waiting {
		if n.active[peer] {
			continue
		}
		delete(n.waiting, peer)
		if slices.ContainsFunc(list, e.lacks) {
			n.active[peer] = true
			return peer, true
		}
	}
	return trust.GatewayID{}, false
}
