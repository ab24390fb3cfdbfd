package path

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// An uplink may get another public address, or a NAT may lose its mappings. Peers then send to a dead
// address, and only the gateway behind the NAT can find out. It probes one peer, the reflector, each
// second; the reply contains its reflexive address, as in STUN. If that has changed it probes all
// peers. A gateway that is probed from an address other than the path challenges both: the path must
// fall silent and the new address must answer before anything moves, so that a probe replayed from
// elsewhere moves nothing.

const (
	// reflectorPause is the interval of probes to the reflector.
	reflectorInterval = time.Second
	// idleReflectorPause takes its place while all paths are idle, in a large mesh or without a NAT.
	idleReflectorInterval = 5 * time.Second
	// reflectorTurn is the number of its replies after which another peer may take over.
	reflectorReplies = 60

	// movedStep is the pause between two peers that are notified of a move.
	migrationGap = 2 * time.Millisecond
	// Rate limit of moves that all peers are notified of: a member that lies about the reflexive
	// address causes one a minute.
	migrationRate  = 1.0 / 60
	migrationBurst = 5

	// recheckPause is the least time between two rechecks of the path of a peer, because any probe may
	// be a replay.
	revalidationInterval = time.Second
)

// recheck tests whether a peer is still at the address of its path. Guarded by Prober.mu.
type revalidation struct {
	running   bool      // the path is being probed
	from      via.Path  // where the probe that caused the last one came from
	notBefore time.Time // earliest moment of the next
}

// reflector is the peer that reports this gateway's reflexive address. Guarded by Prober.mu.
type reflector struct {
	peer       *peer
	replies    int
	migrations bucket // moves
}

// OnProbeFrom records the source of an authenticated probe of a peer. If that is not its path, both are
// probed at once: the path at the rate of watched ones, so that it is dead after half a second if the
// peer has moved, and the new address within the limits of the peer and of the address. A peer that
// keeps answering on its path merely has several addresses, and the same one is not checked again. A
// relayed path is not rechecked: the new address may be a direct path through a NAT mapping that only
// this gateway can see.
func (p *Prober) OnProbeFrom(id trust.GatewayID, from via.Path) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe != nil && !from.IsDirect() {
		p.onIndirectProbe(pe, from, time.Now())
		return
	}
	if pe == nil || pe.path == nil || pe.path.alive() && pe.path.via == from {
		return
	}
	if a := pe.find(from); a != nil && a.alive() && a.penalty() > 0 && pe.path.alive() { // both ends keep probing it
		return
	}
	now := time.Now()
	check := &pe.watch.revalidation
	direct := pe.path.alive() && !pe.path.isFallback() && pe.path.defect() != Blocked
	if now.Before(check.notBefore) || direct && check.from == from || !p.allowed(Candidate{from, Probed}) {
		return
	}
	check.from = from
	check.notBefore = now.Add(revalidationInterval)
	pe.triggerCheck(from, now)
	if a := pe.path; direct {
		check.running = true
		if a.inFlight == nil {
			a.due = earliest(a.due, now)
		}
	}
	p.schedule(pe, now)
	p.wakeUpIfNeeded()
}

// challenge schedules a probe to the source address of an incoming probe.
func (pe *peer) triggerCheck(from via.Path, now time.Time) {
	a := pe.find(from)
	if a == nil {
		pe.forgetPeerReflexive()
		a = &address{peer: pe, via: from, source: Probed, listed: true, created: now, jitterState: binary.BigEndian.Uint64(pe.id[:8])}
		pe.addresses = append(pe.addresses, a)
	}
	switch {
	case !a.validated && a.mayPostpone(now): // one try, and the backoff stays
		a.due = now
		a.skipsQueue = true
	case !a.validated:
		a.due = now
		a.tries = 0
		a.skipsQueue = true
	case a.inFlight == nil:
		a.due = earliest(a.due, now)
	}
}

// forgetProbed forgets addresses known only from an incoming probe, unless one is the path by now.
func (pe *peer) forgetPeerReflexive() { pe.forget(func(a *address) bool { return a.source == Probed }) }

// endRecheck ends a recheck because the path answered. An attacker at the other address could forward
// everything with low latency; it gets no chance to become the path.
func (pe *peer) endRevalidation(probe *pendingProbe) {
	if probe.to == pe.path && pe.watch.revalidation.running {
		pe.watch.revalidation.running = false
		pe.forgetPeerReflexive()
	}
}

// probeReflector advances the next probe of a path if its peer is the reflector. A peer that answers
// on its path becomes the reflector when there is none, or if it would be probed more often.
func (p *Prober) probeReflector(probe *pendingProbe) {
	r := &p.reflector
	pe := probe.peer
	if probe.to != pe.path || probe.to.inFlight != nil || probe.to.isFallback() {
		return
	}
	pause := pe.intervalAsReflector(probe.sent)
	if r.peer == nil || r.peer.removed || !r.peer.watch.alive {
		r.peer = pe
		r.replies = 0
	} else if other := r.peer.intervalAsReflector(probe.sent); r.peer != pe && (pause < other || pause == other && r.replies >= reflectorReplies) {
		r.peer = pe
		r.replies = 0
	}
	if r.peer == pe {
		r.replies++
		probe.to.due = earliest(probe.to.due, probe.sent.Add(pause))
	}
}

// asReflector is the interval of probes to a peer that has a path, if it is the reflector.
func (pe *peer) intervalAsReflector(now time.Time) time.Duration {
	p := pe.prober
	switch {
	case pe.meteredIdle(now):
		return maxPathInterval
	case now.Sub(p.lastUsed) >= busyFor && (p.large() || pe.path.noNAT):
		return idleReflectorInterval
	}
	return reflectorInterval
}

// sawUs records the reflexive address that a peer reported, and notifies all peers when it has
// changed.
func (p *Prober) recordReflexive(probe *pendingProbe, observed netip.AddrPort, now time.Time) {
	before := probe.to.reflexive
	if !observed.IsValid() || observed == before {
		return
	}
	probe.to.reflexive = observed
	probe.to.noNAT = p.cfg.Untranslated != nil && p.cfg.Untranslated(observed)
	p.queueEvent(func() { callIfSet(p.cfg.OnObserved, probe.peer.id, observed) })
	if !before.IsValid() || p.reflector.migrations.wait(now, migrationRate, migrationBurst) > 0 {
		return
	}
	p.reflector.migrations.take()
	p.notifyAll(now)
}

// notifyAll probes every peer that answers, the nearest first: the source of the probe tells it the
// new address.
func (p *Prober) notifyAll(now time.Time) {
	var paths []*address
	for _, pe := range p.peers {
		if a := pe.path; a != nil && a.alive() && a.inFlight == nil {
			paths = append(paths, a)
		}
	}
	slices.SortFunc(paths, func(a, b *address) int {
		return cmp.Or(cmp.Compare(a.rtt, b.rtt), a.peer.id.Compare(b.peer.id))
	})
	at := now
	for _, a := range paths {
		a.due = earliest(a.due, at)
		p.schedule(a.peer, now)
		at = at.Add(migrationGap)
	}
}

// ProbeUnreachable probes a peer that does not answer at its current and former addresses, each second for three
// seconds, because the route to it changed.
func (p *Prober) ProbeUnreachable(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && !pe.watch.alive {
		now := time.Now()
		pe.probeRepeatedly(now, p.limits.budget.KickPause)
		p.schedule(pe, now)
		p.wakeUpIfNeeded()
	}
}

// Revalidate revalidates the path of a peer that answers: it is probed at the rate of watched paths until
// the next reply, because the route to it changed.
func (p *Prober) Revalidate(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && pe.path != nil && pe.path.alive() && pe.path.burstLeft == 0 {
		now := time.Now()
		pe.watch.revalidation.running = true
		pe.path.inFlight = nil
		pe.path.due = now
		p.schedule(pe, now)
		p.wakeUpIfNeeded()
	}
}

// Moved probes all peers now, because this gateway has changed its address or was suspended. The
// probes tell peers the new address, and a path that no longer works is dead in half a second.
func (p *Prober) Moved() {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for _, pe := range p.peers {
		if a := pe.path; a != nil && a.alive() {
			pe.watch.revalidation.running = true
			a.inFlight = nil
			a.burstLeft = 0
			a.suspectSince = time.Time{} // what is missing was sent from the old place
		}
	}
	p.notifyAll(now)
	p.sweep = sweep{due: now}
	p.wakeUp()
}
