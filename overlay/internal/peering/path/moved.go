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
	reflectorPause = time.Second
	// idleReflectorPause takes its place while all paths are idle, in a large mesh or without a NAT.
	idleReflectorPause = 5 * time.Second
	// reflectorTurn is the number of its replies after which another peer may take over.
	reflectorTurn = 60

	// movedStep is the pause between two peers that are notified of a move.
	movedStep = 2 * time.Millisecond
	// Rate limit of moves that all peers are notified of: a member that lies about the reflexive
	// address causes one a minute.
	movedRate  = 1.0 / 60
	movedBurst = 5

	// recheckPause is the least time between two rechecks of the path of a peer, because any probe may
	// be a replay.
	recheckPause = time.Second
)

// recheck tests whether a peer is still at the address of its path. Guarded by Prober.mu.
type recheck struct {
	open bool      // the path is being probed
	from via.Path  // where the probe that caused the last one came from
	free time.Time // earliest moment of the next
}

// reflector is the peer that reports this gateway's reflexive address. Guarded by Prober.mu.
type reflector struct {
	peer    *peer
	answers int
	told    bucket // moves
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
		p.cameAround(pe, from, time.Now())
		return
	}
	if pe == nil || pe.path == nil || pe.path.alive() && pe.path.via == from {
		return
	}
	if a := pe.find(from); a != nil && a.alive() && a.grade() > 0 && pe.path.alive() { // both ends keep probing it
		return
	}
	now, d := time.Now(), &pe.watch.recheck
	direct := pe.path.alive() && !pe.path.sought() && pe.path.defect() != Blocked
	if now.Before(d.free) || direct && d.from == from || !p.allowed(Candidate{from, Probed}) {
		return
	}
	d.from, d.free = from, now.Add(recheckPause)
	pe.challenge(from, now)
	if a := pe.path; direct {
		d.open = true
		if a.waiting == nil {
			a.due = earliest(a.due, now)
		}
	}
	p.schedule(pe, now)
	p.pokeIfEarlier()
}

// challenge schedules a probe to the source address of an incoming probe.
func (pe *peer) challenge(from via.Path, now time.Time) {
	a := pe.find(from)
	if a == nil {
		pe.forgetProbed()
		a = &address{peer: pe, via: from, source: Probed, named: true, born: now, dice: binary.BigEndian.Uint64(pe.id[:8])}
		pe.addresses = append(pe.addresses, a)
	}
	switch {
	case !a.proven && a.dispensable(now): // one try, and the backoff stays
		a.due, a.owed = now, true
	case !a.proven:
		a.due, a.tries, a.owed = now, 0, true
	case a.waiting == nil:
		a.due = earliest(a.due, now)
	}
}

// forgetProbed forgets addresses known only from an incoming probe, unless one is the path by now.
func (pe *peer) forgetProbed() { pe.forget(func(a *address) bool { return a.source == Probed }) }

// endRecheck ends a recheck because the path answered. An attacker at the other address could forward
// everything with low latency; it gets no chance to become the path.
func (pe *peer) endRecheck(at *attempt) {
	if at.at == pe.path && pe.watch.recheck.open {
		pe.watch.recheck.open = false
		pe.forgetProbed()
	}
}

// probeReflector advances the next probe of a path if its peer is the reflector. A peer that answers
// on its path becomes the reflector when there is none, or if it would be probed more often.
func (p *Prober) probeReflector(at *attempt) {
	l, pe := &p.reflector, at.peer
	if at.at != pe.path || at.at.waiting != nil || at.at.sought() {
		return
	}
	pause := pe.asReflector(at.sent)
	if l.peer == nil || l.peer.removed || !l.peer.watch.alive {
		l.peer, l.answers = pe, 0
	} else if other := l.peer.asReflector(at.sent); l.peer != pe && (pause < other || pause == other && l.answers >= reflectorTurn) {
		l.peer, l.answers = pe, 0
	}
	if l.peer == pe {
		l.answers++
		at.at.due = earliest(at.at.due, at.sent.Add(pause))
	}
}

// asReflector is the interval of probes to a peer that has a path, if it is the reflector.
func (pe *peer) asReflector(now time.Time) time.Duration {
	switch p := pe.prober; {
	case pe.meteredIdle(now):
		return pathMost
	case now.Sub(p.used) >= busyFor && (p.large() || pe.path.noNAT):
		return idleReflectorPause
	}
	return reflectorPause
}

// sawUs records the reflexive address that a peer reported, and notifies all peers when it has
// changed.
func (p *Prober) sawUs(at *attempt, observed netip.AddrPort, now time.Time) {
	before := at.at.observed
	if !observed.IsValid() || observed == before {
		return
	}
	at.at.observed, at.at.noNAT = observed, p.cfg.Untranslated != nil && p.cfg.Untranslated(observed)
	p.event(func() { call(p.cfg.OnObserved, at.peer.id, observed) })
	if !before.IsValid() || p.reflector.told.wait(now, movedRate, movedBurst) > 0 {
		return
	}
	p.reflector.told.take()
	p.notifyAll(now)
}

// notifyAll probes every peer that answers, the nearest first: the source of the probe tells it the
// new address.
func (p *Prober) notifyAll(now time.Time) {
	var paths []*address
	for _, pe := range p.peers {
		if a := pe.path; a != nil && a.alive() && a.waiting == nil {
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
		at = at.Add(movedStep)
	}
}

// ProbeUnreachable probes a peer that does not answer at its current and former addresses, each second for three
// seconds, because the route to it changed.
func (p *Prober) ProbeUnreachable(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && !pe.watch.alive {
		now := time.Now()
		pe.hurry(now, p.limits.budget.KickPause)
		p.schedule(pe, now)
		p.pokeIfEarlier()
	}
}

// Revalidate revalidates the path of a peer that answers: it is probed at the rate of watched paths until
// the next reply, because the route to it changed.
func (p *Prober) Revalidate(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && pe.path != nil && pe.path.alive() && pe.path.burst == 0 {
		now := time.Now()
		pe.watch.recheck.open = true
		pe.path.waiting, pe.path.due = nil, now
		p.schedule(pe, now)
		p.pokeIfEarlier()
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
			pe.watch.recheck.open = true
			a.waiting, a.burst, a.suspect = nil, 0, time.Time{} // what is missing was sent from the old place
		}
	}
	p.notifyAll(now)
	p.sweep = sweep{due: now}
	p.poke()
}
