package path

import (
	"maps"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// In a large mesh most paths are idle. An idle path rests: it is probed rarely, and in between a
// one-byte keepalive keeps NATs and firewalls open. The first packet triggers a probe. A gateway that
// fails is still detected within seconds by one of its many peers, which tells the others.

const (
	// restAbove is the number of peers up to which no path rests, and restShare the pause
	// between probes of one that does for each peer more: less than a probe a second in all.
	idleAbovePeers      = 32
	idleIntervalPerPeer = 1250 * time.Millisecond
	// Peers beyond restTwiceAbove count twice, which makes up for their keepalives.
	countTwiceAbovePeers = 400
	// keepTogether is how often keepalives are sent, in one batch: waking up costs more than sending.
	keepaliveBatchInterval = time.Second
	// busyFor is how long a path counts as used after a packet that it was told of, which is
	// the first after each probe.
	busyFor = 2 * maxPathInterval
	// neighbours is how many peers are probed beside a suspect, once in rollCallPause at most.
	neighbours             = 3
	neighbourProbeInterval = 5 * time.Second
)

// SetRests says whether the path of a peer may rest. A peer without that capability would treat the
// silence as a failure.
func (p *Prober) SetRests(id trust.GatewayID, mayIdle bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil {
		pe.mayIdle = mayIdle
	}
}

// OnSuspicion probes a peer that another gateway reported down. Failures are often correlated, and the
// last of many would be found late by chance: so where paths rest, each gateway also probes the peers
// whose IDs follow its own, and together they probe all.
func (p *Prober) OnSuspicion(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if pe := p.peers[id]; pe != nil && pe.watch.paused && pe.watch.alive && (pe.watch.requested || pe.watch.relayedPaths > 0) {
		pe.watch.revalidation.running = true // a failover waits for the result
	}
	p.probeNow(p.peers[id], now)
	if p.gateways() <= idleAbovePeers || now.Sub(p.lastNeighbourProbe) < neighbourProbeInterval {
		return
	}
	p.lastNeighbourProbe = now
	for _, pe := range sortedFrom(slices.Collect(maps.Values(p.peers)), p.cfg.Self)[:neighbours] {
		p.probeNow(pe, now)
	}
}

// Used notes that a packet was sent to a peer.
func (p *Prober) Used(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe == nil {
		return
	}
	now := time.Now()
	p.recordUse(pe, now)
	if pe.path != nil && pe.path.relay != nil && pe.path.relay.metered() && !pe.path.relay.removed {
		p.recordUse(pe.path.relay, now)
	}
}

func (p *Prober) recordUse(pe *peer, now time.Time) {
	wasBusy := pe.busy(now)
	pe.lastUsed = now
	p.lastUsed = now
	pe.uses++
	if wasBusy {
		return
	}
	pe.watch.busyWithBackup = pe.hasBackupUplink || pe.watchWhileBusy
	pe.watch.paused = false
	for _, a := range pe.addresses {
		if pe.metered() && pe.watch.alive && a != pe.path { // it is probed as soon as the path misses a reply
			continue
		}
		if a.validated && a.burstLeft == 0 && (!a.dead || p.large() || pe.metered()) {
			a.due = earliest(a.due, a.lastReply.Add(pe.interval(a, now)))
		}
	}
	if a := pe.path; pe.metered() && p.reflector.peer == pe && a.alive() && a.burstLeft == 0 && !a.isFallback() {
		a.due = earliest(a.due, a.lastReply.Add(pe.intervalAsReflector(now)))
	}
	p.schedule(pe, now)
	p.wakeUpIfNeeded()
}

// busy reports whether packets were sent to a peer lately. A metered path with little traffic is idle as soon as a
// probe after its last packet is answered.
func (pe *peer) busy(now time.Time) bool {
	if pe.metered() {
		return now.Sub(pe.lastUsed) < 2*pe.prober.pathInterval() && (pe.uses != pe.confirmedUses || pe.isActive(now))
	}
	return now.Sub(pe.lastUsed) < busyFor
}

// awaitRelayedUse has the next packet through a metered relay reported, because the relay is being probed.
func (p *Prober) awaitRelayedUse(relay *peer) {
	if p.cfg.AwaitUse == nil || relay.watch.relayedPaths == 0 || !relay.metered() {
		return
	}
	for _, pe := range p.peers {
		if pe.path != nil && pe.path.relay == relay {
			p.cfg.AwaitUse(pe.id)
		}
	}
}

// restInterval is the longest pause between probes of the path of a peer.
func (pe *peer) idleInterval() time.Duration {
	p := pe.prober
	if !pe.mayIdle {
		return p.pathInterval()
	}
	if pe.traits.Leaf || p.cfg.Leaf {
		return max(maxPathInterval, pe.meteredInterval())
	}
	return max(p.pathInterval(), pe.meteredInterval(), time.Duration(p.gateways()-idleAbovePeers+max(0, p.gateways()-countTwiceAbovePeers))*idleIntervalPerPeer)
}

// rested is the pause between probes of an address that has the pause d while packets are sent.
// A connection over TLS and a second port are closed if they are not probed, and a relay has to work
// when it is needed, unless the probes are metered.
func (a *address) extendIfIdle(d time.Duration, now time.Time) time.Duration {
	pe := a.peer
	switch {
	case pe.busy(now):
		return d
	case a.via.IsTLS(), a.via.IsSecondPort():
		return max(d, min(pe.meteredInterval(), maxPathInterval))
	case pe.usedAsRelay:
		return max(d, pe.meteredInterval())
	default:
		return max(d, pe.idleInterval())
	}
}

// keepaliveDue is when an address needs a keepalive; the zero time if the next probe comes soon
// enough.
func (a *address) keepaliveDue() time.Time {
	if at := a.lastSent.Add(maxPathInterval); a.alive() && !a.isFallback() && a.inFlight == nil && at.Before(a.due) {
		return at.Add(-(at.Sub(a.peer.prober.created) % keepaliveBatchInterval))
	}
	return time.Time{}
}

// keepOpen adds the addresses of a peer that need a keepalive now.
func (pe *peer) appendKeepalives(now time.Time, to []via.Path) []via.Path {
	for _, a := range pe.addresses {
		if at := a.keepaliveDue(); !at.IsZero() && !at.After(now) {
			a.lastSent = now
			to = append(to, a.via)
		}
	}
	return to
}
