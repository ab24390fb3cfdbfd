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
	relaySearchAfter = 750 * time.Millisecond
	// seekPause is the pause after a search that found nothing, and doubles up to seekRest.
	minRelayBackoff = 2 * time.Second
	maxRelayBackoff = 10 * time.Minute
	// relaysWanted is how many relayed paths a peer without a direct one gets.
	relaysWanted = 2
	// relaysCompared is out of how many they are chosen.
	relaysCompared = 8
)

// seeks is the search for relays to a peer. Guarded by Prober.mu.
type relaySearch struct {
	due      time.Time // of the next; zero: none is needed
	compared bool      // relays that may be better were asked
	attempts int       // since the peer answered last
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
			p.restartRelaySearches(time.Now())
		}
		return
	}
	if !p.relays[id] {
		return
	}
	delete(p.relays, id)
	if pe := p.peers[id]; pe != nil {
		p.failPathsThrough(pe, time.Now())
		p.wakeUpIfNeeded()
	}
}

// SetTLSPaths sets the TLS paths to a relay. If the relay does not answer, new ones are tried at once.
func (p *Prober) SetTLSPaths(id trust.GatewayID, paths []via.Path) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && !pe.watch.alive && pe.relaySearch.attempts > 0 && len(p.tlsPaths[id]) < len(paths) {
		now := time.Now()
		pe.relaySearch.due = now
		p.schedule(pe, now)
		p.wakeUpIfNeeded()
	}
	p.tlsPaths[id] = paths
	if len(paths) == 0 {
		delete(p.tlsPaths, id)
	}
}

// seekAgain has every peer that is not reached look for relays soon: there is a new one.
func (p *Prober) restartRelaySearches(now time.Time) {
	for _, pe := range p.peers {
		if !pe.watch.alive || pe.path.defect() != NoDefect {
			pe.relaySearch = relaySearch{due: earliest(now.Add(p.relaySearchDelay()), pe.relaySearch.due)}
			p.schedule(pe, now)
		}
	}
	p.wakeUpIfNeeded()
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
func (a *address) isFallback() bool { return a.kind() != kindDirect }

// compare orders paths by grade, kind and RTT, the best first.
func (a *address) compare(b *address) int {
	return cmp.Or(cmp.Compare(a.penalty(), b.penalty()), cmp.Compare(a.kind(), b.kind()), cmp.Compare(a.rtt, b.rtt))
}

func (a *address) beats(b *address) bool { return a.compare(b) < 0 }

// move makes an address the path, or none. A relay that carries a path is watched. Both ends get their
// relayed path at the same time and then probe the direct addresses again, which punches holes in the
// NATs between them.
func (pe *peer) setPath(to *address, now time.Time) {
	if pe.path != nil && pe.path.relay != nil {
		pe.path.relay.watch.relayedPaths--
	}
	previous := pe.path
	pe.path = to
	if to == nil || to.relay == nil {
		return
	}
	to.relay.watch.relayedPaths++
	if a := to.relay.path; a != nil && a.alive() && a.burstLeft == 0 {
		a.due = earliest(a.due, now.Add(a.randomUpTo(to.relay.watchedInterval())))
		pe.prober.schedule(to.relay, now)
	}
	if previous == nil || previous.relay == nil {
		pe.restartChecks(now, pe.prober.limits.budget.Gaps[0])
	}
}

// relays updates the relayed paths to the peer and those through it.
func (pe *peer) updateRelays(now time.Time) {
	pe.searchRelays(now)
	hasLeg := pe.leg() != nil
	if pe.hadLeg && !hasLeg {
		pe.prober.failPathsThrough(pe, now)
	}
	if p := pe.prober; hasLeg && !pe.hadLeg && p.relays[pe.id] && len(p.relaysTo(pe)) == 0 {
		p.restartRelaySearches(now) // until now there was no relay to try
	}
	if p := pe.prober; hasLeg && !pe.hadLeg && p.relays[pe.id] && !pe.traits.Metered {
		p.leaveMeteredRelays(now)
	}
	pe.hadLeg = hasLeg
}

// seek looks for relays to a peer that needs some, when it is time.
func (pe *peer) searchRelays(now time.Time) {
	search := &pe.relaySearch
	aliveRelayed := 0
	for _, a := range pe.addresses {
		if a.relay != nil && a.alive() {
			aliveRelayed++
		}
	}
	switch {
	case pe.removed, pe.hasGoodDirectPath(), pe.rule.Use == UseDirect, len(pe.prober.relays) == 0:
		*search = relaySearch{}
		return
	case aliveRelayed >= relaysWanted && pe.path != nil, aliveRelayed > 0 && pe.rule.Via != "" && pe.path != nil:
		if !search.compared {
			pe.probeMoreRelays(now)
		}
		*search = relaySearch{compared: true}
		if pe.path.relay != nil && !pe.comparison.running {
			pe.keepBestRelays(now)
		}
		return
	case search.due.IsZero():
		search.due = now
		if pe.path == nil { // it may answer by itself
			search.due = now.Add(pe.prober.relaySearchDelay())
		}
	}
	if search.due.After(now) {
		return
	}
	p := pe.prober
	pe.forgetSilentFallbacks()
	search.compared = false
	relays := p.relaysTo(pe)
	for i := range min(relaysWanted, len(relays)) {
		pe.probeThroughRelay(relays[(search.attempts*relaysWanted+i)%len(relays)], search.attempts, now)
	}
	if p.needsTLS() {
		for _, path := range p.tlsPaths[pe.id] {
			pe.probeVia(path, nil, search.attempts, now)
		}
	}
	pe.probeAroundFilter(search.attempts, now)
	search.due = now.Add(min(minRelayBackoff<<min(search.attempts, 10), maxRelayBackoff))
	if pe.path != nil && pe.idleInLargeMesh(now) {
		search.due = search.due.Add(pe.path.randomUpTo(time.Duration(p.gateways()) * deadIntervalPerPeer))
	}
	search.attempts++
}

// compare probes a peer through further relays: the sum of both legs counts, and the nearest relay may
// lie in the wrong direction. One with a higher RTT than the peer cannot be better, unless the path is
// through a metered relay.
func (pe *peer) probeMoreRelays(now time.Time) {
	relays := pe.prober.relaysTo(pe)
	for _, r := range relays[:min(len(relays), relaysCompared)] {
		if !r.traits.Metered && (r.leg().rtt < pe.path.rtt || pe.path.throughMetered()) && pe.find(via.Relayed(r.id, pe.id)) == nil {
			pe.probeThroughRelay(r, 0, now)
		}
	}
}

// keepBest gives up all relayed paths but the current one and the fastest other, once they have been
// measured.
func (pe *peer) keepBestRelays(now time.Time) {
	var backup *address
	for _, a := range pe.addresses {
		if a.relay != nil && a != pe.path && a.alive() && (backup == nil || a.beats(backup)) {
			backup = a
		}
	}
	pe.forget(func(a *address) bool {
		return a.relay != nil && a != backup && !a.dead && now.Sub(a.created) > challengeLifetime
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
	overTLS := 0
	for id := range p.relays {
		if r := p.peers[id]; r != nil && r.leg() != nil {
			if !r.leg().via.IsTLS() {
				return false
			}
			overTLS++
		}
	}
	return overTLS < relaysWanted
}

// through probes a peer through a relay.
func (pe *peer) probeThroughRelay(relay *peer, failedSearches int, now time.Time) {
	relay.usedAsRelay = true
	pe.probeVia(via.Relayed(relay.id, pe.id), relay, failedSearches, now)
}

// probeVia probes a peer through a relay or over TLS, with fewer tries the more searches have failed.
func (pe *peer) probeVia(path via.Path, relay *peer, failedSearches int, now time.Time) {
	if !pe.permits(path) {
		return
	}
	a := pe.find(path)
	if a == nil {
		source := Relayed
		switch {
		case path.IsTLS():
			source = OverTLS
		case path.IsSecondPort():
			source = SecondPort
		}
		a = &address{peer: pe, via: path, source: source, relay: relay, listed: true, created: now, jitterState: binary.BigEndian.Uint64(pe.id[:8])}
		pe.addresses = append(pe.addresses, a)
	}
	switch {
	case !a.validated:
		a.due = now
		a.tries = min(failedSearches, len(pe.prober.limits.budget.Gaps)-1)
		a.skipsQueue = true
	case a == pe.path && a.alive() && pe.meteredIdle(now): // the search is for a spare
	case a.inFlight == nil:
		a.due = earliest(a.due, now)
	}
}

// forgetSilent forgets relayed and TLS paths that do not answer.
func (pe *peer) forgetSilentFallbacks() {
	pe.forget(func(a *address) bool { return a.isFallback() && !a.alive() })
}

// cameAround records that a probe of a peer came through a relay or over TLS. A peer without another
// path is probed there at once.
func (p *Prober) onIndirectProbe(pe *peer, from via.Path, now time.Time) {
	overTLS := from.IsTLS()
	if current := pe.path; current != nil && current.alive() && (current.via == from || current.defect() != Blocked && (!overTLS || current.kind() < kindTLS)) || now.Before(pe.watch.revalidation.notBefore) {
		return
	}
	pe.watch.revalidation.notBefore = now.Add(revalidationInterval)
	if overTLS {
		pe.forgetSilentFallbacks()
		pe.probeVia(from, nil, 0, now)
		p.schedule(pe, now)
		p.wakeUpIfNeeded()
		return
	}
	for _, r := range p.relaysTo(pe) {
		if via.Relayed(r.id, pe.id) == from {
			pe.probeThroughRelay(r, 0, now)
			p.schedule(pe, now)
			p.wakeUpIfNeeded()
			return
		}
	}
}

// unrelay gives up the paths through a gateway that is no longer reached directly, or no longer
// relays. Peers that were reached through it fail over at once.
func (p *Prober) failPathsThrough(relay *peer, now time.Time) {
	if !relay.usedAsRelay {
		return
	}
	var affected []*peer
	for _, pe := range p.peers {
		if slices.ContainsFunc(pe.addresses, func(a *address) bool { return a.relay == relay }) {
			affected = append(affected, pe)
		}
	}
	slices.SortFunc(affected, func(a, b *peer) int { return a.id.Compare(b.id) })
	for _, pe := range affected {
		for _, a := range pe.addresses {
			if a.relay == relay && a.alive() {
				// The next probe keeps the interval of a live address, so due is set before dead.
				a.due = now.Add(pe.interval(a, now))
				a.dead = true
				a.inFlight = nil
				a.burstLeft = 0
			}
		}
		pe.updatePath(now)
		p.publish(pe)
		p.schedule(pe, now)
	}
}
