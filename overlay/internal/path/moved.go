package path

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// An uplink may get another public address, or a router may forget its
// translations: then the others write to where nobody is, and only the gateway
// behind it can find out. It asks one peer each second, whose answer says where the
// question came from. If that has changed it asks everybody. Whoever is asked from
// an address that is not the path challenges both: the path must fall silent and
// the other one answer before anything moves, so that a recorded probe, sent again
// from elsewhere, moves nothing.

const (
	// lookoutPause is the pause between probes to the peer that tells where we are.
	lookoutPause = time.Second
	// lookoutTurn is the number of its answers after which another peer may take over.
	lookoutTurn = 60

	// movedStep is the pause between two peers that are told of a move.
	movedStep = 2 * time.Millisecond
	// Moves that everybody is told of: a member that lies about where it sees us
	// gains one in a minute.
	movedRate  = 1.0 / 60
	movedBurst = 5

	// doubtPause is the least time between two doubts about the path of a peer,
	// because any probe may be a replay.
	doubtPause = time.Second
)

// doubt is about whether a peer is still where its path leads. Guarded by Prover.mu.
type doubt struct {
	open bool      // the path is being asked
	from via.Way   // where the probe that caused the last one came from
	free time.Time // earliest moment of the next
}

// lookout is the peer that tells where we are. Guarded by Prover.mu.
type lookout struct {
	peer    *peer
	answers int
	told    bucket // moves
}

// Came notes where an authenticated probe of a peer came from. If that is not its
// path both are asked at once: the path at the pace of watched ones, so that it is
// dead after half a second if the peer has moved, and the other one within the
// limits of the peer and of the address. A peer that goes on answering on its path
// merely has several addresses, and is not asked for the same one again. Where the path
// leads through a relay nothing is doubted: the address may be the direct way, which a
// translator gives to nobody else, so that nobody else can name it.
func (p *Prover) Came(id trust.GatewayID, from via.Way) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe != nil && !from.IsDirect() {
		p.cameAround(pe, from, time.Now())
		return
	}
	if pe == nil || pe.path == nil || pe.path.alive() && pe.path.way == from {
		return
	}
	now, d := time.Now(), &pe.watch.doubt
	direct := pe.path.alive() && !pe.path.sought()
	if now.Before(d.free) || direct && d.from == from || !p.allowed(Candidate{from, Probed}) {
		return
	}
	d.from, d.free = from, now.Add(doubtPause)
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

// challenge makes an address due that a probe came from.
func (pe *peer) challenge(from via.Way, now time.Time) {
	a := pe.find(from)
	if a == nil {
		pe.forgetProbed()
		a = &address{peer: pe, way: from, source: Probed, named: true, born: now, dice: binary.BigEndian.Uint64(pe.id[:8])}
		pe.addresses = append(pe.addresses, a)
	}
	switch {
	case !a.proven:
		a.due, a.tries, a.owed = now, 0, true
	case a.waiting == nil:
		a.due = earliest(a.due, now)
	}
}

// forgetProbed forgets where only a probe came from, unless it is the path by now.
func (pe *peer) forgetProbed() { pe.forget(func(a *address) bool { return a.source == Probed }) }

// believe ends a doubt that the answer to a probe refutes. Whoever is at the other
// address may pass on everything, and be fast: it gets no chance to become the path.
func (pe *peer) believe(at *attempt) {
	if at.at == pe.path && pe.watch.doubt.open {
		pe.watch.doubt.open = false
		pe.forgetProbed()
	}
}

// lookOut makes the next probe of a path due sooner if its peer is the one that
// tells where we are. Who answers on its path becomes it when there is none.
func (p *Prover) lookOut(at *attempt) {
	l, pe := &p.lookout, at.peer
	if at.at != pe.path || at.at.waiting != nil || at.at.sought() {
		return
	}
	if l.peer == nil || l.peer.removed || !l.peer.watch.alive || l.answers >= lookoutTurn && l.peer != pe {
		l.peer, l.answers = pe, 0
	}
	if l.peer == pe {
		l.answers++
		pause := lookoutPause
		if p.large() && at.sent.Sub(p.used) >= busyFor {
			pause = idleLookoutPause
		}
		at.at.due = earliest(at.at.due, at.sent.Add(pause))
	}
}

// sawUs notes where a peer saw our probe come from, and lets all others know when
// that is another address than before.
func (p *Prover) sawUs(at *attempt, observed netip.AddrPort, now time.Time) {
	before := at.at.observed
	if !observed.IsValid() || observed == before {
		return
	}
	at.at.observed = observed
	p.event(func() { call(p.cfg.OnObserved, at.peer.id, observed) })
	if !before.IsValid() || p.lookout.told.wait(now, movedRate, movedBurst) > 0 {
		return
	}
	p.lookout.told.take()
	p.tellAll(now)
}

// tellAll asks every peer that answers, one after the other, the nearest first:
// where the probe comes from tells it where we are.
func (p *Prover) tellAll(now time.Time) {
	var paths []*address
	for _, pe := range p.peers {
		if a := pe.path; a != nil && a.alive() && a.waiting == nil {
			paths = append(paths, a)
		}
	}
	slices.SortFunc(paths, func(a, b *address) int {
		return cmp.Or(cmp.Compare(a.rtt, b.rtt), bytes.Compare(a.peer.id[:], b.peer.id[:]))
	})
	at := now
	for _, a := range paths {
		a.due = earliest(a.due, at)
		p.schedule(a.peer, now)
		at = at.Add(movedStep)
	}
}

// Retry asks a peer that does not answer wherever it is or was, each second for three
// seconds: something changed on the way to it.
func (p *Prover) Retry(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && !pe.watch.alive {
		now := time.Now()
		pe.hurry(now, p.limits.budget.KickPause)
		p.schedule(pe, now)
		p.pokeIfEarlier()
	}
}

// Doubt asks a peer that answers at the pace of watched paths until it has answered
// once more: the way to it changed, and may lead nowhere.
func (p *Prover) Doubt(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && pe.path != nil && pe.path.alive() && pe.path.burst == 0 {
		now := time.Now()
		pe.watch.doubt.open = true
		pe.path.waiting, pe.path.due = nil, now
		p.schedule(pe, now)
		p.pokeIfEarlier()
	}
}

// Moved asks everybody now: this gateway is elsewhere, or has slept. Where the probes come
// from tells the others, and a path that leads nowhere from here is dead in half a second.
func (p *Prover) Moved() {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for _, pe := range p.peers {
		if a := pe.path; a != nil && a.alive() {
			pe.watch.doubt.open = true
			a.waiting, a.burst, a.suspect = nil, 0, time.Time{} // what is missing was sent from the old place
		}
	}
	p.tellAll(now)
	p.sweep = sweep{due: now}
	p.poke()
}
