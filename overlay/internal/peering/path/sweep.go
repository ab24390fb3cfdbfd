package path

import (
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// sweep probes all unreachable peers soon after one unreachable peer has answered again. A partition that heals
// brings many peers back at once, and waiting for each peer's next probe would take as long as the longest backoff.
// Prober.mu guards all fields.
type sweep struct {
	due       time.Time       // time of the next sweep; zero if no sweep is scheduled
	from      trust.GatewayID // the peer whose return caused the sweep
	notBefore time.Time       // earliest time of the next sweep
}

const (
	// sweepAfterOutage is how long a peer must have been unreachable for its return to start a sweep. A flapping
	// peer therefore starts no sweeps.
	sweepAfterOutage = 20 * time.Second
	// sweepGap is the time between two peers of a sweep, which gives 50 probes a second.
	sweepGap = 20 * time.Millisecond
	// maxSweepDuration is how long a sweep may take.
	maxSweepDuration = 3 * time.Second
	// minSweepInterval is the minimum time between two sweeps.
	minSweepInterval = 5 * time.Second
)

// schedule schedules a sweep, because a peer has answered after a long outage.
func (s *sweep) schedule(peer trust.GatewayID, now time.Time) {
	if !s.due.IsZero() {
		return
	}
	s.due = now
	s.from = peer
	if s.notBefore.After(now) {
		s.due = s.notBefore
	}
}

// sweepIfDue schedules probes to all unreachable peers, one peer after the other. The sweep starts at the ID of the
// peer that answered, so that the gateways do not all start with the same peer.
func (p *Prober) sweepIfDue(now time.Time) {
	if p.sweep.due.IsZero() || p.sweep.due.After(now) {
		return
	}
	var unreachable []*peer
	for _, pe := range p.peers {
		if !pe.watch.alive {
			unreachable = append(unreachable, pe)
		}
	}
	at := now
	for _, pe := range sortedFrom(unreachable, p.sweep.from) {
		pe.probeRepeatedly(at, p.limits.budget.MinExtraCheckInterval)
		p.schedule(pe, now)
		gap := min(sweepGap, maxSweepDuration/time.Duration(len(unreachable)))
		at = at.Add(gap)
	}
	p.sweep = sweep{notBefore: at.Add(minSweepInterval)}
}

// sortedFrom sorts peers by ID, and returns them in an order that starts at the given ID and wraps around.
func sortedFrom(peers []*peer, from trust.GatewayID) []*peer {
	slices.SortFunc(peers, func(a, b *peer) int { return a.id.Compare(b.id) })
	first, _ := slices.BinarySearchFunc(peers, from, func(pe *peer, id trust.GatewayID) int {
		return pe.id.Compare(id)
	})
	return slices.Concat(peers[first:], peers[:first])
}
