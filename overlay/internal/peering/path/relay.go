package path

import (
	"cmp"
	"encoding/binary"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// A peer that answers at none of its addresses is probed through relays. Each relayed path is an ordinary address:
// a reply validates the address, and the fastest address is selected. Two relayed paths are kept, so that a backup
// is ready when the selected path fails. As soon as a direct address without a defect (see defect.go) answers, that
// address is selected and the relayed paths are forgotten.
//
// If no relay answers because this site blocks outbound UDP, relays that accept TLS are probed over TLS. A TLS
// connection counts as direct, but ranks below UDP.

const (
	// relaySearchAfter is how long a peer may be silent before relays are tried. The first reply on a high-latency
	// path takes less time.
	relaySearchAfter = 750 * time.Millisecond
	// startWaitPerPeer limits how long one first reply delays the relay searches for new peers, and longestStartPerPeer
	// limits the delay of one search.
	startWaitPerPeer    = 50 * time.Millisecond
	longestStartPerPeer = 500 * time.Millisecond
	// minRelayBackoff is the backoff after the first unsuccessful search. The backoff doubles up to
	// maxRelayBackoff.
	minRelayBackoff = 2 * time.Second
	maxRelayBackoff = 10 * time.Minute
	// relaysWanted is how many relayed paths are kept for a peer without a direct path.
	relaysWanted = 2
	// relaysCompared is the number of relays among which the relayed paths are chosen.
	relaysCompared = 8
)

// relaySearch is the state of the search for relays to a peer. Prober.mu guards all fields.
type relaySearch struct {
	due      time.Time // time of the next search; zero if no search is needed
	last     time.Time // time of the last search since the backoff was reset
	next     int       // position in relaysTo at which the next search begins
	compared bool      // probeMoreRelays has run
	attempts int       // searches since the backoff was last reset
}

// SetRelay says whether a gateway is a relay.
func (p *Prober) SetRelay(id trust.GatewayID, relays bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil {
		defer pe.applyRule(time.Now()) // The rule for Everyone may exempt relays.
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

// SetTLSPaths sets the TLS paths to a relay. If the relay is unreachable, additional paths are tried at once.
func (p *Prober) SetTLSPaths(id trust.GatewayID, paths []via.Path) {
	p.mu.Lock()
	defer p.mu.Unlock()
	morePaths := len(paths) > len(p.tlsPaths[id])
	if pe := p.peers[id]; pe != nil && !pe.watch.alive && pe.relaySearch.attempts > 0 && morePaths {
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

// relaySearchDelay returns how long a new peer may be silent before relays are tried. The peer answers only after
// it has this gateway's record, which takes longer in a larger mesh.
func (p *Prober) relaySearchDelay() time.Duration { return loop.Scale(relaySearchAfter, p.gateways()) }

// restartRelaySearches is called when a new relay is available. It resets the backoff of the relay search for every
// peer that is unreachable or whose path has a defect. Beyond relaysCompared relays, the searches reach a new relay in turn.
func (p *Prober) restartRelaySearches(now time.Time) {
	reachable := 0
	for range p.reachableRelays {
		if reachable++; reachable > relaysCompared {
			return
		}
	}
	for _, pe := range p.peers {
		if !pe.watch.alive || pe.path.defect() != NoDefect {
			pe.relaySearch = relaySearch{due: earliest(now.Add(p.relaySearchDelay()), pe.relaySearch.due)}
			p.schedule(pe, now)
		}
	}
	p.wakeUpIfNeeded()
}

// direct reports whether a peer answers without a relay. A second port and TLS count as direct here.
func (pe *peer) direct() bool { return pe.path != nil && pe.path.alive() && pe.path.relay == nil }

// leg returns the unrelayed address that carries the datagrams which are relayed to or by a peer, or nil if there
// is no such address. The leg may have a defect, because a filter for WireGuard does not match relayed datagrams,
// and a lossy relay is better than no relay.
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

// setPath makes an address the selected path; nil leaves the peer without a path.
//
// A relayed path has two further effects. The relay is watched, so that its failure is detected fast. And when the path
// first becomes relayed, the direct addresses are checked again. Both ends get their relayed path at the same time, so
// their checks coincide and punch holes in the NATs between them.
func (pe *peer) setPath(to *address, now time.Time) {
	if pe.path != nil && pe.path.relay != nil {
		pe.path.relay.watch.relayedPaths--
	}
	previous := pe.path
	pe.path = to
	if previous == nil && to != nil && to.relay == nil {
		pe.noteFirstReply(now)
	}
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

// updateRelays updates the relayed paths to the peer, and the paths that the peer relays.
func (pe *peer) updateRelays(now time.Time) {
	pe.searchRelays(now)
	hasLeg := pe.leg() != nil
	if pe.hadLeg && !hasLeg {
		pe.prober.failPathsThrough(pe, now)
	}
	p := pe.prober
	relayCameUp := hasLeg && !pe.hadLeg && p.relays[pe.id]
	if relayCameUp {
		p.restartRelaySearches(now)
	}
	if relayCameUp && !pe.traits.Metered {
		p.leaveMeteredRelays(now)
	}
	pe.hadLeg = hasLeg
}

// searchRelays probes a peer through the next relays, if the peer needs relayed paths and the search is due.
func (pe *peer) searchRelays(now time.Time) {
	search := &pe.relaySearch
	aliveRelayed := 0
	for _, a := range pe.addresses {
		if a.relay != nil && a.alive() {
			aliveRelayed++
		}
	}
	wanted := relaysWanted
	if pe.rule.Via != "" { // The rule permits only one relay.
		wanted = 1
	}
	switch {
	// No search is needed or possible.
	case pe.removed, pe.hasGoodDirectPath(), pe.rule.Use == meshtypes.PathUseDirect, len(pe.prober.relays) == 0:
		*search = relaySearch{}
		return
	case aliveRelayed >= wanted && pe.path != nil:
		// The peer has enough relayed paths. Further relays are tried once, and then only the best paths are kept.
		if !search.compared {
			pe.probeMoreRelays(now)
		}
		*search = relaySearch{compared: true}
		if pe.path.relay != nil && !pe.comparison.running {
			pe.keepBestRelays(now)
		}
		return
	case search.due.IsZero(): // The search begins.
		search.due = now
		if pe.path == nil { // A new peer may still answer directly.
			search.due = now.Add(pe.prober.relaySearchDelay())
		}
	}
	if !search.due.After(now) && pe.maySearch(now) {
		pe.probeNextFallbacks(now)
	}
}

// maySearch takes the tokens for an attempt of the relay search. If there are none, it postpones the attempt.
func (pe *peer) maySearch(now time.Time) bool {
	search := &pe.relaySearch
	p := pe.prober
	retryInterval := pe.retryInterval(now)
	onFairSchedule := retryInterval > 0 && !search.last.IsZero() && now.Sub(search.last) >= retryInterval
	if onFairSchedule {
		return true
	}
	// The reply to a direct check may be waiting in this gateway's own queue.
	mayStillAnswer := pe.path == nil && now.Sub(pe.downSince) < p.slack
	// An overloaded gateway leaves its few probes to the direct addresses, unless traffic waits.
	mayStillAnswer = mayStillAnswer || !pe.needed(now) && p.cfg.Control.Overloaded()
	if starting := pe.startingUntil(now); starting.After(now) {
		search.due = starting
		return false
	}
	if !mayStillAnswer && p.cfg.Control.Allow(pe.class(now), relaySearchCost) {
		return true
	}
	search.due = p.nextBatch(now)
	return false
}

// When many gateways start together, a peer is silent because it lacks this gateway's record, and no relay helps.
// The relay search for a new peer therefore waits while other new peers give their first direct replies.

// noteFirstReply records that a peer has answered directly, for the first time in this run. The longer that has taken, the
// longer the other new peers get.
func (pe *peer) noteFirstReply(now time.Time) {
	p := pe.prober
	if !pe.withLeaf() {
		wait := min(now.Sub(pe.downSince), time.Duration(p.gateways())*startWaitPerPeer)
		p.startingUntil = latest(p.startingUntil, now.Add(wait))
	}
}

// startingUntil returns the time until which a peer may be silent only because the mesh is starting.
func (pe *peer) startingUntil(now time.Time) time.Time {
	if pe.path != nil || pe.needed(now) || pe.withLeaf() {
		return time.Time{}
	}
	longest := time.Duration(pe.prober.gateways()) * longestStartPerPeer
	return earliest(pe.prober.startingUntil, pe.downSince.Add(longest))
}

// probeNextFallbacks makes one attempt of the relay search: it probes the peer through the next relays, and over TLS or
// from a second port where needed. It then schedules the next attempt with a backoff.
func (pe *peer) probeNextFallbacks(now time.Time) {
	search := &pe.relaySearch
	p := pe.prober
	pe.forgetSilentFallbacks()
	search.compared = false
	search.last = now
	relays := p.relaysTo(pe)
	count := relaysWanted
	// If the first attempt has failed and the peer is unreachable, each further attempt tries more relays at once.
	// The more unused peers may lie beyond a partition, the fewer relays each of them gets.
	if search.attempts > 0 && !pe.watch.alive {
		count = min(max(count, int(relaysCompared*slowRetry/pe.retryInterval(now))), relaysCompared)
		// A new peer may only be slow, and all gateways search for it at once. So its search widens step by step.
		if !pe.hasAnswered() {
			count = min(count, relaysWanted*search.attempts)
		}
	}
	for range min(count, len(relays)) {
		pe.probeThroughRelay(relays[search.next%len(relays)], search.attempts, now)
		search.next++
	}
	if p.needsTLS() {
		for _, path := range p.tlsPaths[pe.id] {
			pe.probeVia(path, nil, search.attempts, now)
		}
	}
	pe.probeAroundFilter(search.attempts, now)
	doublings := min(search.attempts, 10) // The limit keeps the shift from overflowing.
	backoff := min(minRelayBackoff<<doublings, maxRelayBackoff)
	search.due = now.Add(backoff + p.slack)
	// A random delay spreads the searches of the many gateways that have lost the same idle peer.
	if pe.path != nil && pe.unused(now) {
		search.due = search.due.Add(pe.path.randomUpTo(time.Duration(p.gateways()) * deadIntervalPerPeer))
	}
	search.attempts++
}

// probeMoreRelays probes a peer through further relays, because the sum of both legs counts and the nearest relay
// may lie in the wrong direction. A relay whose own RTT exceeds the RTT of the selected path cannot be better,
// unless the selected path uses a metered relay.
func (pe *peer) probeMoreRelays(now time.Time) {
	relays := pe.prober.relaysTo(pe)
	for _, r := range relays[:min(len(relays), relaysCompared)] {
		mayBeBetter := !r.traits.Metered && (r.leg().rtt < pe.path.rtt || pe.path.throughMetered())
		if mayBeBetter && pe.find(via.Relayed(r.id, pe.id)) == nil {
			pe.probeThroughRelay(r, 0, now)
		}
	}
}

// keepBestRelays keeps the selected path and the best relayed backup. The other relayed paths are forgotten once
// they have had time to answer, unless they are dead.
func (pe *peer) keepBestRelays(now time.Time) {
	var backup *address
	for _, a := range pe.addresses {
		if a.relay != nil && a != pe.path && a.alive() && (backup == nil || a.beats(backup)) {
			backup = a
		}
	}
	pe.forget(func(a *address) bool {
		return a.relay != nil && a != backup && !a.dead && now.Sub(a.created) > lossTimeout
	})
}

// reachableRelays yields the relays that have a leg, in no order.
func (p *Prober) reachableRelays(yield func(*peer) bool) {
	for id := range p.relays {
		if r := p.peers[id]; r != nil && r.leg() != nil && !yield(r) {
			return
		}
	}
}

// relaysTo returns the reachable relays that are permitted for a peer, lowest RTT first and metered relays last.
func (p *Prober) relaysTo(pe *peer) []*peer {
	var out []*peer
	for r := range p.reachableRelays {
		if r != pe && pe.permitsRelay(r) {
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

// NeedsTLS reports whether this gateway needs the TLS fallback: no relay answers over UDP, and fewer than two
// relays answer over TLS. If no relay is known, NeedsTLS reports whether all peers are unreachable.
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

// needsTLS implements NeedsTLS for a mesh with relays.
func (p *Prober) needsTLS() bool {
	overTLS := 0
	for r := range p.reachableRelays {
		if !r.leg().via.IsTLS() {
			return false
		}
		overTLS++
	}
	return overTLS < relaysWanted
}

// probeThroughRelay probes a peer through a relay.
func (pe *peer) probeThroughRelay(relay *peer, failedSearches int, now time.Time) {
	relay.usedAsRelay = true
	pe.probeVia(via.Relayed(relay.id, pe.id), relay, failedSearches, now)
}

// probeVia probes a peer through a relay, over TLS or from a second port, and adds that fallback to the peer's addresses
// if it is new. relay is nil unless the path is relayed. The backoff of an unvalidated fallback starts as if the fallback
// had had failedSearches checks, so the more searches have failed, the fewer quick checks it gets.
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
		a = &address{
			peer:        pe,
			via:         path,
			source:      source,
			relay:       relay,
			listed:      true,
			created:     now,
			jitterState: binary.BigEndian.Uint64(pe.id[:8]),
		}
		pe.addresses = append(pe.addresses, a)
	}
	switch {
	case !a.validated:
		a.due = now
		a.checks = failedSearches
		if relay == nil { // The first probe may only open the socket or the connection.
			a.checks = min(failedSearches, len(pe.prober.limits.budget.Gaps)-1)
		}
		a.skipsQueue = true
	case a == pe.path && a.alive() && pe.meteredIdle(now): // The search is only for a backup path.
	case a.inFlight == nil:
		a.due = earliest(a.due, now)
	}
}

// forgetSilentFallbacks forgets the fallback paths that do not answer.
func (pe *peer) forgetSilentFallbacks() {
	pe.forget(func(a *address) bool { return a.isFallback() && !a.alive() })
}

// onIndirectProbe handles a probe that did not arrive on a direct path. Unless the peer has a path that is
// preferred, the relayed or TLS path of the probe is checked at once.
func (p *Prober) onIndirectProbe(pe *peer, from via.Path, now time.Time) {
	overTLS := from.IsTLS()
	if current := pe.path; current != nil && current.alive() {
		// Unless it is blocked, any live path is preferred to a relay, and any UDP path without a relay is preferred to TLS.
		preferCurrent := current.defect() != Blocked && (!overTLS || current.kind() < kindTLS)
		if current.via == from || preferCurrent {
			return
		}
	}
	if now.Sub(pe.lastIndirectCheck) < revalidationInterval { // Any probe may be a replay, so the checks are limited.
		return
	}
	pe.lastIndirectCheck = now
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

// failPathsThrough declares the paths through a relay dead, because the relay is no longer reached directly or no
// longer relays. The peers behind the relay fail over at once.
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
