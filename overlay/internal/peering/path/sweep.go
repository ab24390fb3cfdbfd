package path

import (
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// sweep probes all peers that do not answer soon after one of them answered again: a partition that
// heals brings many back at once, and waiting for the turn of each would take as long as the longest
// backoff. Guarded by Prober.mu.
type sweep struct {
	due       time.Time // of the next; zero: none is planned
	from      trust.GatewayID
	notBefore time.Time // earliest moment of the next
}

const (
	// signAfter is how long a peer must have been away for its return to mean
	// something for others: one that flaps does not.
	sweepAfterOutage = 20 * time.Second
	// sweepStep is the pause between two peers of a sweep: 50 probes a second.
	sweepGap = 20 * time.Millisecond
	// sweepRest is the pause between two sweeps.
	minSweepInterval = 5 * time.Second
)

// sign plans a sweep, because a peer answered that did not for long.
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

// sweepIfDue makes all peers due that do not answer, one after the other. Where it begins depends on
// the peer that answered, so that not all gateways begin with the same.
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
		pe.probeRepeatedly(at, p.limits.budget.KickPause)
		p.schedule(pe, now)
		at = at.Add(min(sweepGap, maxSweepDuration/time.Duration(len(unreachable))))
	}
	p.sweep = sweep{notBefore: at.Add(minSweepInterval)}
}

// ring sorts peers by their IDs, and returns them from an ID on and around the end.
func sortedFrom(peers []*peer, from trust.GatewayID) []*peer {
	slices.SortFunc(peers, func(a, b *peer) int { return a.id.Compare(b.id) })
	first, _ := slices.BinarySearchFunc(peers, from, func(pe *peer, id trust.GatewayID) int { return pe.id.Compare(id) })
	return slices.Concat(peers[first:], peers[:first])
}
