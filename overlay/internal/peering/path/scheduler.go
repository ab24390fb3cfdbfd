package path

import (
	"context"
	"crypto/rand"
	"iter"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// One goroutine, Run, sends all probes, and works in rounds. A round takes its work from two queues:
//
//   - Prober.timers has the peers, ordered by their earliest timer. A peer that is due gets the probes to its validated
//     addresses, which only Config.Control can delay.
//   - Prober.checklist has the unvalidated addresses that are due. They are checked as fast as the Budget allows.
//
// A round decides under Prober.mu what to send. It sends the probes and calls the callbacks after it has released the lock.

// wakeUp makes Run start a round at once.
func (p *Prober) wakeUp() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// minRoundInterval is the minimum time to which Run sets its timer. Any deadline may be handled late by that much.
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

// round handles all expired timers, and returns the time until the next round. A round visits only the peers that
// are due.
func (p *Prober) round() time.Duration {
	now := time.Now()
	p.mu.Lock()
	p.rounds++
	late := p.measureLateness(now)
	p.slack = p.cfg.Control.Slack()
	p.expire(now)
	p.sweepIfDue(now)
	var probes []*pendingProbe
	var keepalives []via.Path
	for _, pe := range p.popDuePeers(now) {
		p.counters.Misses += pe.countMisses(now, late)
		for _, probe := range pe.comparisonStep(now) {
			p.counters.Validated++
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

// popDuePeers removes the peers that are due from the timer queue, and returns them in the order of their
// deadlines.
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

// probeDuePeer appends the probes that are due for a peer: probes to validated addresses, checks that skip the
// checklist, and MTU probes.
func (p *Prober) probeDuePeer(pe *peer, now time.Time, probes []*pendingProbe) []*pendingProbe {
	for _, a := range pe.addresses {
		switch {
		case a.skipsQueue && !a.due.After(now):
			probes = p.checkCandidate(a, now, probes)
		case !a.probeDue(now): // The address is not due, or the checklist handles it.
		case a.dead && now.Sub(a.lastReply) > validationLifetime && !p.allowed(Candidate{Via: a.via, Source: a.source}):
			// The validation has expired, and the address would not be permitted as a new candidate.
			p.counters.RefusedAddress++
			a.due = now.Add(pe.interval(a, now))
			a.heldUntil = a.due
		case !a.takeTokens(now): // The probe is postponed.
		default:
			p.counters.Validated++
			probe := p.registerProbe(&pendingProbe{peer: pe, to: a, size: probeSize}, now)
			a.recordProbe(probe)
			p.awaitRelayedUse(pe)
			probes = append(probes, probe)
			for _, probe := range p.spend(a.framedProbes(now)) {
				p.counters.Validated++
				probes = append(probes, p.registerProbe(probe, now))
			}
		}
	}
	for _, probe := range p.spend(p.mtuProbes(pe, now)) {
		p.counters.Validated++
		probes = append(probes, p.registerProbe(probe, now))
	}
	return probes
}

// schedule updates the deadline of a peer in the timer queue, and adds the peer's unvalidated addresses that are
// due to the checklist.
func (p *Prober) schedule(pe *peer, now time.Time) {
	pe.limitPauses(now)
	deadline := earliestSet(pe.mtuDeadline(), pe.watch.deadline())
	deadline = earliestSet(deadline, pe.relaySearch.due)
	deadline = earliestSet(deadline, pe.comparison.due)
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

// nextDeadline returns when the next timer expires, or the zero time if no timer is set.
func (p *Prober) nextDeadline() time.Time {
	if pe, ok := p.timers.first(); ok {
		return earliestSet(pe.deadline, p.sweep.due)
	}
	return p.sweep.due
}

// untilNext returns the time until the next timer expires, but at most maxRoundInterval.
func (p *Prober) untilNext(now time.Time) time.Duration {
	if deadline := p.nextDeadline(); !deadline.IsZero() {
		return min(deadline.Sub(now), maxRoundInterval)
	}
	return maxRoundInterval
}

// wakeUpIfNeeded wakes Run if there is work to do before the next planned round.
func (p *Prober) wakeUpIfNeeded() {
	deadline := p.nextDeadline()
	dueEarlier := !deadline.IsZero() && deadline.Before(p.nextRound)
	if dueEarlier || len(p.events) > 0 || p.checklistGrew {
		p.wakeUp()
	}
}

// send sends a probe. It sets the send time again, so that the RTT does not include the wait for the other probes of the round.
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

// expire counts the probes without a reply after lossTimeout as lost, and forgets them after challengeLifetime. Once a
// minute, expire also deletes full token buckets.
func (p *Prober) expire(now time.Time) {
	for probe := range popOlder(&p.sent, now.Add(-lossTimeout)) {
		if p.outstanding[probe.challenge] == nil {
			continue
		}
		probe.countAsLost()
		if probe.purpose != comparisonProbe && probe.size == probeSize {
			p.overdue = append(p.overdue, probe)
		} else { // The comparison or the MTU search is over.
			delete(p.outstanding, probe.challenge)
		}
	}
	for probe := range popOlder(&p.overdue, now.Add(-challengeLifetime)) {
		delete(p.outstanding, probe.challenge)
	}
	if now.Sub(p.lastPruned) > time.Minute {
		p.lastPruned = now
		p.limits.prune(now)
	}
}

// popOlder removes the probes that were sent before a time from the front of a list, and yields them.
func popOlder(list *[]*pendingProbe, before time.Time) iter.Seq[*pendingProbe] {
	return func(yield func(*pendingProbe) bool) {
		for len(*list) > 0 && (*list)[0].sent.Before(before) {
			probe := (*list)[0]
			(*list)[0] = nil
			*list = (*list)[1:] // A later append reallocates the slice, which frees the removed part.
			if !yield(probe) {
				return
			}
		}
	}
}

// countAsLost adds a probe without a reply to the loss of its address.
func (probe *pendingProbe) countAsLost() {
	a := probe.to
	if a.wasDeadAt(probe.sent) {
		return
	}
	if probe.countsForLoss {
		a.loss += (1 - a.loss) / lossSmoothing
	}
	// A probe above the path MTU is expected to be lost, so its loss does not count.
	if probe.purpose == plainProbe && probe.size > probeSize && probe.size <= a.mtu {
		a.longLoss += (1 - a.longLoss) / lossSmoothing
	}
}

// maxRoundInterval is the maximum time between two rounds.
const maxRoundInterval = time.Minute

// probeCandidates appends probes for the addresses of the checklist, as far as the budget allows. If addresses
// remain, the returned duration is the time until the next token.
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

// checkCandidate appends a connectivity check for an unvalidated address, if the address may be probed and the rate
// limits allow the probe.
func (p *Prober) checkCandidate(a *address, now time.Time, probes []*pendingProbe) []*pendingProbe {
	b := &p.limits.budget
	if !p.allowed(Candidate{Via: a.via, Source: a.source}) {
		p.counters.RefusedAddress++
		a.due = now.Add(b.MaxBackoff)
		a.heldUntil = now.Add(fastRetry)
		a.skipsQueue = false
		return probes
	}
	if !a.takeTokens(now) {
		return probes
	}
	c := a.check(now)
	if at := p.limits.admit(c, now); at.After(now) {
		p.counters.Limited++
		a.due = at
		if c.ordinary { // Only other ordinary checks can have taken the tokens, and the checklist orders those.
			a.heldUntil = at
			a.skipsQueue = false
		}
		return probes
	}
	p.counters.Unvalidated++
	a.recordCheck(now, b)
	return append(probes, p.registerProbe(&pendingProbe{peer: a.peer, to: a, size: probeSize}, now))
}

// registerProbe gives a probe a random challenge, and records the challenge as outstanding.
func (p *Prober) registerProbe(probe *pendingProbe, now time.Time) *pendingProbe {
	_, _ = rand.Read(probe.challenge[:]) // crypto/rand.Read never fails.
	probe.sent = now
	probe.to.lastSent = now
	probe.uses = probe.peer.uses
	probe.countsForLoss = probe.to.validated && probe.size == probeSize && probe.purpose == plainProbe
	p.outstanding[probe.challenge] = probe
	p.sent = append(p.sent, probe)
	return probe
}
