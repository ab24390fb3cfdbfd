package path

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// poke makes Run look at once.
func (p *Prober) wakeUp() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// minPause is the least time between two looks at the timetable. Everything in
// it may be late by as much.
const minRoundInterval = 2 * time.Millisecond

// Run sends probes and calls the callbacks until ctx is done, and then returns
// nil. Call it once.
func (p *Prober) Run(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-p.wake:
		case <-timer.C:
		}
		timer.Reset(p.round())
	}
}

// round does what is due and returns the time until the next. It touches only
// peers that want attention now.
func (p *Prober) round() time.Duration {
	now := time.Now()
	p.mu.Lock()
	p.rounds++
	p.expire(now)
	p.sweepIfDue(now)
	var probes []*pendingProbe
	var keepalives []via.Path
	for _, pe := range p.popDuePeers(now) {
		p.counters.Misses += pe.countMisses(now, p.limits.budget.KickPause)
		for _, probe := range pe.comparisonStep(now) {
			p.counters.Proven++
			probes = append(probes, p.registerProbe(probe, now))
		}
		pe.updatePath(now)
		p.publish(pe)
		pe.probeAroundStuckFlow(now)
		probes = p.probeDuePeer(pe, now, probes)
		keepalives = pe.appendKeepalives(now, keepalives)
		p.schedule(pe, now)
	}
	probes, wait := p.probeCandidates(now, probes)
	next := max(minRoundInterval, min(p.untilNext(now), wait))
	p.nextRound = now.Add(next)
	p.checklistGrew = false
	events := p.events
	p.events = nil
	p.mu.Unlock()

	for _, probe := range probes {
		p.send(probe)
	}
	if p.cfg.Keepalive != nil {
		for _, to := range keepalives {
			p.cfg.Keepalive(to)
		}
	}
	for _, f := range events {
		f()
	}
	return next
}

// dueNow takes the peers that want attention out of the timetable, in its order.
func (p *Prober) popDuePeers(now time.Time) (due []*peer) {
	for {
		pe, ok := p.timers.first()
		if !ok || pe.deadline.After(now) {
			return due
		}
		p.timers.remove(pe)
		due = append(due, pe)
	}
}

// probeDuePeer makes the probes of a peer that is due: to validated addresses, and where one is owed
// after an incoming probe.
func (p *Prober) probeDuePeer(pe *peer, now time.Time, probes []*pendingProbe) []*pendingProbe {
	for _, a := range pe.addresses {
		switch {
		case a.skipsQueue && !a.due.After(now):
			probes = p.checkCandidate(a, now, probes)
		case !a.probeDue(now):
		case a.dead && now.Sub(a.lastReply) > validationLifetime && !p.allowed(Candidate{Via: a.via, Source: a.source}):
			p.counters.RefusedAddress++
			a.due = now.Add(pe.interval(a, now))
		default:
			p.counters.Proven++
			probe := p.registerProbe(&pendingProbe{peer: pe, to: a, size: probeSize}, now)
			a.recordProbe(probe)
			p.awaitRelayedUse(pe)
			probes = append(probes, probe)
			for _, probe := range a.framedProbes(now) {
				p.counters.Proven++
				probes = append(probes, p.registerProbe(probe, now))
			}
		}
	}
	for _, probe := range p.mtuProbes(pe, now) {
		p.counters.Proven++
		probes = append(probes, p.registerProbe(probe, now))
	}
	return probes
}

// schedule puts a peer to its place in the timetable, and its unproven
// addresses that are due among those that wait for the budget.
func (p *Prober) schedule(pe *peer, now time.Time) {
	deadline := earliestSet(earliestSet(pe.mtuDeadline(), pe.watch.deadline()), earliestSet(pe.relaySearch.due, pe.comparison.due))
	for _, a := range pe.addresses {
		if !a.validated && !a.skipsQueue && !a.due.After(now) {
			p.checklistGrew = p.checklistGrew || a.queuePos == 0
			p.checklist.set(a)
			continue
		}
		p.checklist.remove(a)
		deadline = earliestSet(deadline, a.deadline())
	}
	pe.deadline = deadline
	if deadline.IsZero() {
		p.timers.remove(pe)
		return
	}
	p.timers.set(pe)
}

// wakes is when something wants attention; the zero time: nothing does.
func (p *Prober) nextDeadline() time.Time {
	if pe, ok := p.timers.first(); ok {
		return earliestSet(pe.deadline, p.sweep.due)
	}
	return p.sweep.due
}

// untilNext is the time until something wants attention.
func (p *Prober) untilNext(now time.Time) time.Duration {
	if deadline := p.nextDeadline(); !deadline.IsZero() {
		return min(deadline.Sub(now), maxRoundInterval)
	}
	return maxRoundInterval
}

// pokeIfEarlier makes Run look at once if it would be late otherwise.
func (p *Prober) wakeUpIfNeeded() {
	deadline := p.nextDeadline()
	if !deadline.IsZero() && deadline.Before(p.nextRound) || len(p.events) > 0 || p.checklistGrew {
		p.wakeUp()
	}
}

// send sends a probe and starts its clock.
func (p *Prober) send(probe *pendingProbe) {
	p.mu.Lock()
	probe.sent = time.Now()
	p.mu.Unlock()
	var err error
	if probe.purpose == framedHandshake || probe.purpose == framedData {
		err = p.cfg.SendFramed(probe.peer.id, probe.to.via, probe.challenge, probe.purpose == framedHandshake)
	} else {
		err = p.cfg.Send.SendProbe(probe.peer.id, probe.to.via, probe.challenge, probe.size)
	}
	if err == nil {
		return
	}
	p.log.Debug("probe not sent", "peer", probe.peer.id.Short(), "endpoint", probe.to.via, "err", err)
	p.mu.Lock()
	p.counters.SendErrors++
	p.mu.Unlock()
}

// expire forgets challenges that may no longer be answered: they are lost. It
// forgets full buckets, too.
func (p *Prober) expire(now time.Time) {
	expired := 0
	for expired < len(p.sent) && now.Sub(p.sent[expired].sent) > challengeLifetime {
		probe := p.sent[expired]
		if p.outstanding[probe.challenge] != nil && probe.countsForLoss {
			probe.to.loss += (1 - probe.to.loss) / 16
		}
		if p.outstanding[probe.challenge] != nil && probe.purpose == plainProbe && probe.size > probeSize && probe.size <= probe.to.mtu {
			probe.to.longLoss += (1 - probe.to.longLoss) / 16
		}
		delete(p.outstanding, probe.challenge)
		expired++
	}
	clear(p.sent[:expired])
	p.sent = p.sent[expired:] // append makes room by itself
	if now.Sub(p.lastPruned) > time.Minute {
		p.lastPruned = now
		p.limits.prune(now)
	}
}

// idleRound is the longest time between two rounds.
const maxRoundInterval = time.Minute

func earliest(a, b time.Time) time.Time {
	if b.IsZero() || a.Before(b) {
		return a
	}
	return b
}

// probeCandidates spends the budget for addresses that are not validated, and returns how long to wait
// for the next token if some still wait.
func (p *Prober) probeCandidates(now time.Time, probes []*pendingProbe) ([]*pendingProbe, time.Duration) {
	for {
		a, ok := p.checklist.first()
		if !ok {
			return probes, maxRoundInterval
		}
		if wait := p.limits.totalWait(now); wait > 0 {
			p.counters.Limited++
			return probes, wait
		}
		p.checklist.remove(a)
		probes = p.checkCandidate(a, now, probes)
		p.schedule(a.peer, now)
	}
}

// try makes the probe to an unproven address whose turn it is, if it may be
// asked and the limits of its peer and its host allow it.
func (p *Prober) checkCandidate(a *address, now time.Time, probes []*pendingProbe) []*pendingProbe {
	b := &p.limits.budget
	if !p.allowed(Candidate{Via: a.via, Source: a.source}) {
		p.counters.RefusedAddress++
		a.due = now.Add(b.Rest)
		a.skipsQueue = false
		return probes
	}
	if wait := p.limits.admit(a.peer.id, a.via.Name().Addr(), now, a.skipsQueue); wait > 0 {
		p.counters.Limited++
		a.due = now.Add(wait)
		return probes
	}
	p.counters.Unproven++
	a.recordTry(now, b)
	return append(probes, p.registerProbe(&pendingProbe{peer: a.peer, to: a, size: probeSize}, now))
}

// earliestSet returns the earlier of those that are not zero.
func earliestSet(a, b time.Time) time.Time {
	if a.IsZero() {
		return b
	}
	return earliest(a, b)
}

// begin gives an attempt its challenge.
func (p *Prober) registerProbe(probe *pendingProbe, now time.Time) *pendingProbe {
	_, _ = rand.Read(probe.challenge[:]) // never fails (crypto/rand)
	probe.sent = now
	probe.to.lastSent = now
	probe.uses = probe.peer.uses
	probe.countsForLoss = probe.to.validated && probe.size == probeSize && probe.purpose == plainProbe
	p.outstanding[probe.challenge] = probe
	p.sent = append(p.sent, probe)
	return probe
}
