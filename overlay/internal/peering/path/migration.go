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

// An uplink may get another public address, or a NAT may lose its mappings (NAT rebinding). Peers then send to a
// dead address, and only the gateway behind the NAT can detect the change. Each gateway therefore probes one peer,
// the reflector, every second. As in STUN, the reply contains the gateway's reflexive address. If that address has
// changed, the gateway probes all peers.
//
// A gateway that receives a probe from a new address challenges both the new address and the selected path, like
// QUIC after a migration. The gateway switches only if the path falls silent and the new address answers, so a
// probe that is replayed from elsewhere cannot redirect traffic.

const (
	// reflectorInterval is the interval between probes to the reflector.
	reflectorInterval = time.Second
	// idleReflectorInterval applies instead while all paths are idle and there is no NAT, and at a leaf while no path is
	// active. Behind a NAT, the interval of an idle gateway grows by reflectorIntervalPerPeer up to this value.
	idleReflectorInterval    = 5 * time.Second
	reflectorIntervalPerPeer = 30 * time.Millisecond
	// reflectorReplies is the number of replies after which another peer may become the reflector.
	reflectorReplies = 60

	// migrationGap is the time between the probes that notify two peers of a new address.
	migrationGap = 2 * time.Millisecond
	// migrationRate and migrationBurst limit how often all peers are notified. A member that lies about the
	// reflexive address causes one notification a minute.
	migrationRate  = 1.0 / 60
	migrationBurst = 5

	// revalidationInterval is the minimum time between two revalidations that the probes of one peer trigger,
	// because any probe may be a replay.
	revalidationInterval = time.Second
	// maxPeerReflexive is how many sources of a peer's probes are kept as candidates: IPv4, IPv6 and a second port.
	maxPeerReflexive = 3
)

// revalidation tests whether a peer is still at the address of the selected path. Prober.mu guards all fields.
type revalidation struct {
	running   bool      // the path is watched until its next reply
	from      via.Path  // source of the probe that triggered the last revalidation
	notBefore time.Time // earliest time at which a probe triggers the next revalidation
}

// reflector is the peer that reports this gateway's reflexive address. Prober.mu guards all fields.
type reflector struct {
	peer       *peer
	replies    int    // replies since the peer became the reflector
	migrations bucket // rate limit of notifyAll after a change of the reflexive address
}

// OnProbeFrom handles the source address of an authenticated probe from a peer. If the source is not the selected
// path, the source and the path are both probed at once. The path is watched, so it is dead after half a second if
// the peer has migrated. The new address is subject to the limit per address.
//
// A peer that keeps answering on its path merely has several addresses, and the same source is not checked again. A
// relayed path is not revalidated, because the new address may be a direct path through a NAT mapping that only
// this gateway can see.
func (p *Prober) OnProbeFrom(id trust.GatewayID, from via.Path) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe != nil && !from.IsDirect() {
		p.onIndirectProbe(pe, from, time.Now())
		return
	}
	if pe == nil || (pe.watch.alive && pe.path.via == from) {
		return
	}
	if a := pe.find(from); a != nil && a.alive() && a.penalty() > penaltyNone && pe.watch.alive {
		return // Both ends keep probing an address that they avoid, so the peer has not migrated.
	}
	now := time.Now()
	check := &pe.watch.revalidation
	// Only a working direct path is revalidated.
	direct := pe.watch.alive && !pe.path.isFallback() && pe.path.defect() != Blocked
	tooSoon := now.Before(check.notBefore)
	rateLimited := tooSoon && pe.watch.alive
	alreadyChecked := direct && check.from == from
	if rateLimited || alreadyChecked || !p.allowed(Candidate{from, Probed}) {
		return
	}
	// The source becomes a candidate even if it gets no triggered check, because the probes from another source may
	// always arrive first.
	source := pe.peerReflexive(from, now)
	if !tooSoon {
		check.from = from
		check.notBefore = now.Add(revalidationInterval)
		source.triggerCheck(now)
	}
	if direct {
		a := pe.path
		check.running = true
		if a.inFlight == nil {
			a.due = earliest(a.due, now)
		}
	}
	p.schedule(pe, now)
	p.wakeUpIfNeeded()
}

// peerReflexive returns the address for the source of an incoming probe. An unknown source becomes a peer-reflexive
// candidate, and replaces the oldest such candidate if the peer has maxPeerReflexive.
func (pe *peer) peerReflexive(from via.Path, now time.Time) *address {
	if a := pe.find(from); a != nil {
		return a
	}
	others := slices.DeleteFunc(slices.Clone(pe.addresses), func(a *address) bool { return a.source != Probed || a == pe.path })
	if len(others) >= maxPeerReflexive {
		pe.forget(func(a *address) bool { return a == others[0] })
	}
	a := &address{
		peer:        pe,
		via:         from,
		source:      Probed,
		listed:      true,
		due:         now,
		created:     now,
		jitterState: binary.BigEndian.Uint64(pe.id[:8]),
	}
	pe.addresses = append(pe.addresses, a)
	return a
}

// triggerCheck schedules a triggered check of the source address of an incoming probe.
func (a *address) triggerCheck(now time.Time) {
	if a.validated {
		if a.inFlight == nil {
			a.due = earliest(a.due, now)
		}
		return
	}
	if !a.mayPostpone(now) { // Otherwise the address gets one check, and keeps its backoff.
		a.checks = 0
	}
	a.due = now
	a.skipsQueue = true
	a.answersProbe = true
}

// forgetPeerReflexive forgets the addresses that are known only from an incoming probe, except for the selected
// path.
func (pe *peer) forgetPeerReflexive() { pe.forget(func(a *address) bool { return a.source == Probed }) }

// endRevalidation ends a revalidation if the selected path has answered, and forgets the new address. An attacker
// at the new address could otherwise become the path by forwarding all packets with low latency.
func (pe *peer) endRevalidation(probe *pendingProbe) {
	if probe.to == pe.path && pe.watch.revalidation.running {
		pe.watch.revalidation.running = false
		pe.forgetPeerReflexive()
	}
}

// probeReflector is called with an answered probe, and brings the next probe forward if the peer is the reflector.
// A peer that answers on its direct path becomes the reflector if no reflector is reachable, or if the peer would
// be probed more often than the current reflector. Peers with equal intervals take turns.
func (p *Prober) probeReflector(probe *pendingProbe) {
	r := &p.reflector
	pe := probe.peer
	// The reflector is probed on its selected path, which must be direct and must await no other reply.
	if probe.to != pe.path || probe.to.inFlight != nil || probe.to.isFallback() {
		return
	}
	pause := pe.intervalAsReflector(probe.sent)
	replace := r.peer == nil || r.peer.removed || !r.peer.watch.alive
	if !replace && r.peer != pe {
		currentPause := r.peer.intervalAsReflector(probe.sent)
		takesTurn := pause == currentPause && r.replies >= reflectorReplies
		replace = pause < currentPause || takesTurn
	}
	if replace {
		r.peer = pe
		r.replies = 0
	}
	if r.peer == pe {
		r.replies++
		probe.to.due = earliest(probe.to.due, probe.sent.Add(pause))
	}
}

// intervalAsReflector returns the probe interval that the peer would have as the reflector. The peer must have a
// path. The shortest interval wins in probeReflector, so a longer interval also makes a peer the second choice.
func (pe *peer) intervalAsReflector(now time.Time) time.Duration {
	p := pe.prober
	inactiveLeaf := p.cfg.Leaf && now.Sub(p.lastActive) >= activeFor
	idle := now.Sub(p.lastUsed) >= busyFor
	switch {
	case pe.meteredIdle(now):
		return maxPathInterval
	case inactiveLeaf && !pe.traits.ServesLeaves: // A home gateway becomes the reflector, and not a replica.
		return minLeafInterval
	case inactiveLeaf, idle && pe.path.noNAT:
		return idleReflectorInterval
	case idle:
		return min(max(reflectorInterval, time.Duration(p.gateways())*reflectorIntervalPerPeer), idleReflectorInterval)
	}
	return reflectorInterval
}

// recordReflexive records the reflexive address that a peer reported, and notifies all peers if the address has
// changed.
func (p *Prober) recordReflexive(probe *pendingProbe, observed netip.AddrPort, now time.Time) {
	before := probe.to.reflexive
	if !observed.IsValid() || observed == before {
		return
	}
	probe.to.reflexive = observed
	probe.to.noNAT = p.cfg.Untranslated != nil && p.cfg.Untranslated(observed)
	p.queueEvent(func() { callIfSet(p.cfg.OnObserved, probe.peer.id, observed) })
	// The first reflexive address of a path is no change, so no peer needs a notification.
	if !before.IsValid() || p.reflector.migrations.wait(now, migrationRate, migrationBurst) > 0 {
		return
	}
	p.reflector.migrations.take()
	p.notifyAll(now)
}

// notifyAll probes every reachable peer, lowest RTT first. Each peer learns this gateway's new address from the
// source of the probe.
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

// ProbeUnreachable probes the current and former addresses of an unreachable peer, once a second for three seconds.
// Call ProbeUnreachable when the underlay route to the peer has changed.
func (p *Prober) ProbeUnreachable(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && !pe.watch.alive {
		now := time.Now()
		pe.probeRepeatedly(now, p.limits.budget.MinExtraCheckInterval)
		p.schedule(pe, now)
		p.wakeUpIfNeeded()
	}
}

// Revalidate watches the path of a reachable peer until the next reply. Call Revalidate when the underlay route to
// the peer has changed.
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
			a.suspectSince = time.Time{} // The unanswered probes were sent from the old address.
		}
	}
	p.notifyAll(now)
	p.sweep = sweep{due: now} // notifyAll covers the reachable peers, and the sweep covers the other peers.
	p.wakeUp()
}
