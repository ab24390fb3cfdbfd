package path

import (
	"cmp"
	"encoding/binary"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// A peer that answers at none of its addresses is probed through gateways that may relay. Each relayed
// path is an address like any other: a reply validates it, and the fastest becomes the path. Two are
// kept, so that one is ready when the other fails. As soon as a direct address answers it takes over,
// and the relays are given up, unless it has a defect (defect.go).
//
// If no relay answers because this site blocks outbound UDP, relays that accept TLS are probed over
// TLS. Such a connection counts as direct, but ranks below UDP.

const (
	// seekAfter is how long a peer may be silent before relays are tried: longer than the first reply
	// takes on a high-latency path.
	seekAfter = 750 * time.Millisecond
	// seekPause is the pause after a search that found nothing, and doubles up to seekRest.
	seekPause = 2 * time.Second
	seekRest  = 10 * time.Minute
	// relaysWanted is how many relayed paths a peer without a direct one gets.
	relaysWanted = 2
	// relaysCompared is out of how many they are chosen.
	relaysCompared = 8
)

// seeks is the search for relays to a peer. Guarded by Prober.mu.
type seeks struct {
	due      time.Time // of the next; zero: none is needed
	compared bool      // relays that may be better were asked
	done     int       // since the peer answered last
}

// SetRelay says whether a gateway is a relay.
func (p *Prober) SetRelay(id trust.GatewayID, relays bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil {
		defer pe.applyRule(time.Now()) // the rule for everyone may exempt relays
	}
	if relays {
		if !p.relays[id] {
			p.relays[id] = true
			p.seekAgain(time.Now())
		}
		return
	}
	if !p.relays[id] {
		return
	}
	delete(p.relays, id)
	if pe := p.peers[id]; pe != nil {
		p.unrelay(pe, time.Now())
		p.pokeIfEarlier()
	}
}

// SetTLSPaths sets the TLS paths to a relay. If the relay does not answer, new ones are tried at once.
func (p *Prober) SetTLSPaths(id trust.GatewayID, lines []via.Path) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && !pe.watch.alive && pe.seeks.done > 0 && len(p.tlsPaths[id]) < len(lines) {
		now := time.Now()
		pe.seeks.due = now
		p.schedule(pe, now)
		p.pokeIfEarlier()
	}
	p.tlsPaths[id] = lines
	if len(lines) == 0 {
		delete(p.tlsPaths, id)
	}
}

// seekAgain has every peer that is not reached look for relays soon: there is a new one.
func (p *Prober) seekAgain(now time.Time) {
	for _, pe := range p.peers {
		if !pe.watch.alive || pe.path.defect() != NoDefect {
			pe.seeks = seeks{due: earliest(now.Add(p.seekPatience()), pe.seeks.due)}
			p.schedule(pe, now)
		}
	}
	p.pokeIfEarlier()
}

// direct reports whether a peer answers without a relay.
func (pe *peer) direct() bool { return pe.path != nil && pe.path.alive() && pe.path.relay == nil }

// leg returns the address without a relay over which datagrams are relayed to and by a peer; nil if there
// is none. A filter for WireGuard does not match them, and a lossy relay is better than none.
func (pe *peer) leg() (best *address) {
	if pe.direct() {
		return pe.path
	}
	for _, a := range pe.addresses {
		if a.relay == nil && a.alive() && a.defect() != NoDefect && (best == nil || a.beats(best)) {
			best = a
		}
	}
	return best
}

// The kinds of path, the best first.
const (
	kindDirect = iota
	kindSecondPort
	kindTLS
	kindRelayed
)

// kind ranks a path regardless of its RTT.
func (a *address) kind() int {
	switch {
	case a.relay != nil:
		return kindRelayed
	case a.via.IsTLS():
		return kindTLS
	case a.via.IsSecondPort():
		return kindSecondPort
	}
	return kindDirect
}

// sought reports whether a path was found by this package rather than named by the caller.
func (a *address) sought() bool { return a.kind() != kindDirect }

// compare orders paths by grade, kind and RTT, the best first.
func (a *address) compare(b *address) int {
	return cmp.Or(cmp.Compare(a.grade(), b.grade()), cmp.Compare(a.kind(), b.kind()), cmp.Compare(a.rtt, b.rtt))
}

func (a *address) beats(b *address) bool { return a.compare(b) < 0 }

// move makes an address the path, or none. A relay that carries a path is watched. Both ends get their
// relayed path at the same time and then probe the direct addresses again, which punches holes in the
// NATs between them.
func (pe *peer) move(to *address, now time.Time) {
	if pe.path != nil && pe.path.relay != nil {
		pe.path.relay.watch.relaying--
	}
	was := pe.path
	pe.path = to
	if to == nil || to.relay == nil {
		return
	}
	to.relay.watch.relaying++
	if a := to.relay.path; a != nil && a.alive() && a.burst == 0 {
		a.due = earliest(a.due, now.Add(a.part(to.relay.watchedInterval())))
		pe.prober.schedule(to.relay, now)
	}
	if was == nil || was.relay == nil {
		pe.retry(now, pe.prober.limits.budget.Gaps[0])
	}
}

// relays updates the relayed paths to the peer and those through it.
func (pe *peer) relays(now time.Time) {
	pe.seek(now)
	near := pe.leg() != nil
	if pe.near && !near {
		pe.prober.unrelay(pe, now)
	}
	if p := pe.prober; near && !pe.near && p.relays[pe.id] && len(p.relaysTo(pe)) == 0 {
		p.seekAgain(now) // until now there was no relay to try
	}
	if p := pe.prober; near && !pe.near && p.relays[pe.id] && !pe.traits.Metered {
		p.leaveMeteredRelays(now)
	}
	pe.near = near
}

// seek looks for relays to a peer that needs some, when it is time.
func (pe *peer) seek(now time.Time) {
	s := &pe.seeks
	have := 0
	for _, a := range pe.addresses {
		if a.relay != nil && a.alive() {
			have++
		}
	}
	switch {
	case pe.removed, pe.settled(), pe.rule.Use == UseDirect, len(pe.prober.relays) == 0:
		*s = seeks{}
		return
	case have >= relaysWanted && pe.path != nil, have > 0 && pe.rule.Via != "" && pe.path != nil:
		if !s.compared {
			pe.compare(now)
		}
		*s = seeks{compared: true}
		if pe.path.relay != nil && !pe.comparison.running {
			pe.keepBest(now)
		}
		return
	case s.due.IsZero():
		s.due = now
		if pe.path == nil { // it may answer by itself
			s.due = now.Add(pe.prober.seekPatience())
		}
	}
	if s.due.After(now) {
		return
	}
	p := pe.prober
	pe.forgetSilent()
	s.compared = false
	all := p.relaysTo(pe)
	for i := range min(relaysWanted, len(all)) {
		pe.through(all[(s.done*relaysWanted+i)%len(all)], s.done, now)
	}
	if p.needsTLS() {
		for _, way := range p.tlsPaths[pe.id] {
			pe.probeVia(way, nil, s.done, now)
		}
	}
	pe.probeAroundFilter(s.done, now)
	s.due = now.Add(min(seekPause<<min(s.done, 10), seekRest))
	if pe.path != nil && pe.sleeps(now) {
		s.due = s.due.Add(pe.path.part(time.Duration(p.gateways()) * deadShare))
	}
	s.done++
}

// compare probes a peer through further relays: the sum of both legs counts, and the nearest relay may
// lie in the wrong direction. One with a higher RTT than the peer cannot be better, unless the path is
// through a metered relay.
func (pe *peer) compare(now time.Time) {
	all := pe.prober.relaysTo(pe)
	for _, r := range all[:min(len(all), relaysCompared)] {
		if !r.traits.Metered && (r.leg().rtt < pe.path.rtt || pe.path.throughMetered()) && pe.find(via.Relayed(r.id, pe.id)) == nil {
			pe.through(r, 0, now)
		}
	}
}

// keepBest gives up all relayed paths but the current one and the fastest other, once they have been
// measured.
func (pe *peer) keepBest(now time.Time) {
	var spare *address
	for _, a := range pe.addresses {
		if a.relay != nil && a != pe.path && a.alive() && (spare == nil || a.beats(spare)) {
			spare = a
		}
	}
	pe.forget(func(a *address) bool {
		return a.relay != nil && a != spare && !a.dead && now.Sub(a.born) > challengeLife
	})
}

// relaysTo returns the gateways that may bring packets to a peer, the nearest first and metered ones last.
func (p *Prober) relaysTo(pe *peer) []*peer {
	var out []*peer
	for id := range p.relays {
		if r := p.peers[id]; r != nil && r != pe && r.leg() != nil && pe.permitsRelay(r) {
			out = append(out, r)
		}
	}
	slices.SortFunc(out, func(a, b *peer) int {
		if a.traits.Metered != b.traits.Metered {
			if a.traits.Metered {
				return 1
			}
			return -1
		}
		return cmp.Or(cmp.Compare(a.leg().rtt, b.leg().rtt), a.id.Compare(b.id))
	})
	return out
}

// NeedsTLS reports whether this gateway needs the TLS fallback: no relay answers over UDP, and fewer
// than wanted do over TLS. If no relay is known, it reports whether no peer answers at all.
func (p *Prober) NeedsTLS() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.relays) > 0 {
		return p.needsTLS()
	}
	for _, pe := range p.peers {
		if pe.watch.alive {
			return false
		}
	}
	return true
}

// needsTLS is NeedsTLS where relays are known.
func (p *Prober) needsTLS() bool {
	lined := 0
	for id := range p.relays {
		if r := p.peers[id]; r != nil && r.leg() != nil {
			if !r.leg().via.IsTLS() {
				return false
			}
			lined++
		}
	}
	return lined < relaysWanted
}

// through probes a peer through a relay.
func (pe *peer) through(relay *peer, vain int, now time.Time) {
	relay.relayed = true
	pe.probeVia(via.Relayed(relay.id, pe.id), relay, vain, now)
}

// probeVia probes a peer through a relay or over TLS, with fewer tries the more searches have failed.
func (pe *peer) probeVia(way via.Path, relay *peer, vain int, now time.Time) {
	if !pe.permits(way) {
		return
	}
	a := pe.find(way)
	if a == nil {
		source := Relayed
		switch {
		case way.IsTLS():
			source = OverTLS
		case way.IsSecondPort():
			source = SecondPort
		}
		a = &address{peer: pe, via: way, source: source, relay: relay, named: true, born: now, dice: binary.BigEndian.Uint64(pe.id[:8])}
		pe.addresses = append(pe.addresses, a)
	}
	switch {
	case !a.proven:
		a.due, a.tries, a.owed = now, min(vain, len(pe.prober.limits.budget.Gaps)-1), true
	case a == pe.path && a.alive() && pe.meteredIdle(now): // the search is for a spare
	case a.waiting == nil:
		a.due = earliest(a.due, now)
	}
}

// forgetSilent forgets relayed and TLS paths that do not answer.
func (pe *peer) forgetSilent() {
	pe.forget(func(a *address) bool { return a.sought() && !a.alive() })
}

// cameAround records that a probe of a peer came through a relay or over TLS. A peer without another
// path is probed there at once.
func (p *Prober) cameAround(pe *peer, from via.Path, now time.Time) {
	lined := from.IsTLS()
	if at := pe.path; at != nil && at.alive() && (at.via == from || at.defect() != Blocked && (!lined || at.kind() < kindTLS)) || now.Before(pe.watch.recheck.free) {
		return
	}
	pe.watch.recheck.free = now.Add(recheckPause)
	if lined {
		pe.forgetSilent()
		pe.probeVia(from, nil, 0, now)
		p.schedule(pe, now)
		p.pokeIfEarlier()
		return
	}
	for _, r := range p.relaysTo(pe) {
		if via.Relayed(r.id, pe.id) == from {
			pe.through(r, 0, now)
			p.schedule(pe, now)
			p.pokeIfEarlier()
			return
		}
	}
}

// unrelay gives up the paths through a gateway that is no longer reached directly, or no longer
// relays. Peers that were reached through it fail over at once.
func (p *Prober) unrelay(relay *peer, now time.Time) {
	if !relay.relayed {
		return
	}
	var lost []*peer
	for _, pe := range p.peers {
		if slices.ContainsFunc(pe.addresses, func(a *address) bool { return a.relay == relay }) {
			lost = append(lost, pe)
		}
	}
	slices.SortFunc(lost, func(a, b *peer) int { return a.id.Compare(b.id) })
	for _, pe := range lost {
		for _, a := range pe.addresses {
			if a.relay == relay && a.alive() {
				a.dead, a.waiting, a.burst, a.due = true, nil, 0, now.Add(pe.interval(a, now))
			}
		}
		pe.choose(now)
		p.publish(pe)
		p.schedule(pe, now)
	}
}
