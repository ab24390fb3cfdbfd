package path

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// poke makes Run look at once.
func (p *Prober) poke() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// minPause is the least time between two looks at the timetable. Everything in
// it may be late by as much.
const minPause = 2 * time.Millisecond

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
	var probes []*attempt
	var resting []via.Path
	for _, pe := range p.dueNow(now) {
		p.counters.Misses += pe.countMisses(now, p.limits.budget.KickPause)
		for _, a := range pe.comparisonStep(now) {
			p.counters.Proven++
			probes = append(probes, p.begin(a, now))
		}
		pe.choose(now)
		p.publish(pe)
		pe.probeAroundStuckFlow(now)
		probes = p.probeDuePeer(pe, now, probes)
		resting = pe.keepOpen(now, resting)
		p.schedule(pe, now)
	}
	probes, wait := p.probeCandidates(now, probes)
	next := max(minPause, min(p.untilNext(now), wait))
	p.planned, p.joined = now.Add(next), false
	events := p.events
	p.events = nil
	p.mu.Unlock()

	for _, a := range probes {
		p.send(a)
	}
	if p.cfg.Keepalive != nil {
		for _, to := range resting {
			p.cfg.Keepalive(to)
		}
	}
	for _, f := range events {
		f()
	}
	return next
}

// dueNow takes the peers that want attention out of the timetable, in its order.
func (p *Prober) dueNow(now time.Time) (due []*peer) {
	for {
		pe, ok := p.table.first()
		if !ok || pe.wakes.After(now) {
			return due
		}
		p.table.remove(pe)
		due = append(due, pe)
	}
}

// probeDuePeer makes the probes of a peer that is due: to validated addresses, and where one is owed
// after an incoming probe.
func (p *Prober) probeDuePeer(pe *peer, now time.Time, probes []*attempt) []*attempt {
	for _, a := range pe.addresses {
		switch {
		case a.owed && !a.due.After(now):
			probes = p.try(a, now, probes)
		case !a.probeDue(now):
		case a.dead && now.Sub(a.last) > forgetAfter && !p.allowed(Candidate{Via: a.via, Source: a.source}):
			p.counters.RefusedAddress++
			a.due = now.Add(pe.interval(a, now))
		default:
			p.counters.Proven++
			at := p.begin(&attempt{peer: pe, at: a, size: probeSize}, now)
			a.probed(at)
			p.awaitRelayedUse(pe)
			probes = append(probes, at)
			for _, framed := range a.framedProbes(now) {
				p.counters.Proven++
				probes = append(probes, p.begin(framed, now))
			}
		}
	}
	for _, a := range p.mtuProbes(pe, now) {
		p.counters.Proven++
		probes = append(probes, p.begin(a, now))
	}
	return probes
}

// schedule puts a peer to its place in the timetable, and its unproven
// addresses that are due among those that wait for the budget.
func (p *Prober) schedule(pe *peer, now time.Time) {
	wakes := earliestSet(earliestSet(pe.mtuWakes(), pe.watch.wakes()), earliestSet(pe.seeks.due, pe.comparison.due))
	for _, a := range pe.addresses {
		if !a.proven && !a.owed && !a.due.After(now) {
			p.joined = p.joined || a.slot == 0
			p.waiters.set(a)
			continue
		}
		p.waiters.remove(a)
		wakes = earliestSet(wakes, a.attention())
	}
	if pe.wakes = wakes; wakes.IsZero() {
		p.table.remove(pe)
		return
	}
	p.table.set(pe)
}

// wakes is when something wants attention; the zero time: nothing does.
func (p *Prober) wakes() time.Time {
	if pe, ok := p.table.first(); ok {
		return earliestSet(pe.wakes, p.sweep.due)
	}
	return p.sweep.due
}

// untilNext is the time until something wants attention.
func (p *Prober) untilNext(now time.Time) time.Duration {
	if wakes := p.wakes(); !wakes.IsZero() {
		return min(wakes.Sub(now), idleRound)
	}
	return idleRound
}

// pokeIfEarlier makes Run look at once if it would be late otherwise.
func (p *Prober) pokeIfEarlier() {
	wakes := p.wakes()
	if !wakes.IsZero() && wakes.Before(p.planned) || len(p.events) > 0 || p.joined {
		p.poke()
	}
}

// send sends a probe and starts its clock.
func (p *Prober) send(a *attempt) {
	p.mu.Lock()
	a.sent = time.Now()
	p.mu.Unlock()
	var err error
	if a.purpose == framedHandshake || a.purpose == framedData {
		err = p.cfg.SendFramed(a.peer.id, a.at.via, a.challenge, a.purpose == framedHandshake)
	} else {
		err = p.cfg.Send.SendProbe(a.peer.id, a.at.via, a.challenge, a.size)
	}
	if err == nil {
		return
	}
	p.log.Debug("probe not sent", "peer", a.peer.id.Short(), "endpoint", a.at.via, "err", err)
	p.mu.Lock()
	p.counters.SendErrors++
	p.mu.Unlock()
}

// expire forgets challenges that may no longer be answered: they are lost. It
// forgets full buckets, too.
func (p *Prober) expire(now time.Time) {
	n := 0
	for n < len(p.sent) && now.Sub(p.sent[n].sent) > challengeLife {
		a := p.sent[n]
		if p.outstanding[a.challenge] != nil && a.measures {
			a.at.loss += (1 - a.at.loss) / 16
		}
		if p.outstanding[a.challenge] != nil && a.purpose == plain && a.size > probeSize && a.size <= a.at.mtu {
			a.at.longLoss += (1 - a.at.longLoss) / 16
		}
		delete(p.outstanding, a.challenge)
		n++
	}
	clear(p.sent[:n])
	p.sent = p.sent[n:] // append makes room by itself
	if now.Sub(p.pruned) > time.Minute {
		p.pruned = now
		p.limits.prune(now)
	}
}

// idleRound is the longest time between two rounds.
const idleRound = time.Minute

func earliest(a, b time.Time) time.Time {
	if b.IsZero() || a.Before(b) {
		return a
	}
	return b
}

// probeCandidates spends the budget for addresses that are not validated, and returns how long to wait
// for the next token if some still wait.
func (p *Prober) probeCandidates(now time.Time, probes []*attempt) ([]*attempt, time.Duration) {
	for {
		a, ok := p.waiters.first()
		if !ok {
			return probes, idleRound
		}
		if wait := p.limits.totalWait(now); wait > 0 {
			p.counters.Limited++
			return probes, wait
		}
		p.waiters.remove(a)
		probes = p.try(a, now, probes)
		p.schedule(a.peer, now)
	}
}

// try makes the probe to an unproven address whose turn it is, if it may be
// asked and the limits of its peer and its host allow it.
func (p *Prober) try(a *address, now time.Time, probes []*attempt) []*attempt {
	b := &p.limits.budget
	if !p.allowed(Candidate{Via: a.via, Source: a.source}) {
		p.counters.RefusedAddress++
		a.due, a.owed = now.Add(b.Rest), false
		return probes
	}
	if wait := p.limits.admit(a.peer.id, a.via.Name().Addr(), now, a.owed); wait > 0 {
		p.counters.Limited++
		a.due = now.Add(wait)
		return probes
	}
	p.counters.Unproven++
	a.tried(now, b)
	return append(probes, p.begin(&attempt{peer: a.peer, at: a, size: probeSize}, now))
}

// earliestSet returns the earlier of those that are not zero.
func earliestSet(a, b time.Time) time.Time {
	if a.IsZero() {
		return b
	}
	return earliest(a, b)
}

// begin gives an attempt its challenge.
func (p *Prober) begin(a *attempt, now time.Time) *attempt {
	_, _ = rand.Read(a.challenge[:]) // never fails (crypto/rand)
	a.sent, a.at.kept, a.uses = now, now, a.peer.uses
	a.measures = a.at.proven && a.size == probeSize && a.purpose == plain
	p.outstanding[a.challenge] = a
	p.sent = append(p.sent, a)
	return a
}
