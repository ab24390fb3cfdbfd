package path

import "time"

// A path is metered if the gateway at either end pays for its uplink by volume. A packet makes its next probe due as on
// any other path, so it gets one probe for each packet at most. Once that is answered it is idle, and rests (rest.go) in a mesh of any size, also if it is watched.
// docs/decisions/0004-path-probes.md has the arithmetic.
const (
	// meteredLeast and meteredShare give the pause between probes of an idle metered path: meteredShare for each
	// peer, so that probes and replies are 6 MB a day at most, but at least meteredLeast.
	minMeteredInterval     = time.Minute
	meteredIntervalPerPeer = 10 * time.Second
	// meteredActiveRate is the traffic, in bytes a second, from which loss is measured and the MTU is confirmed as on
	// other paths. That costs about 1.8 kB/s for both ends.
	meteredActiveRate = 16 << 10
	// meteredRetry is the pause between probes of a direct address that has been silent for meteredLeast, or has never
	// answered, while another path carries the little traffic that there is.
	meteredRetryInterval = 5 * time.Minute
)

func (pe *peer) metered() bool { return pe.prober.cfg.Metered || pe.traits.Metered }

// meteredIdle reports whether the path of a peer is metered and carries no packets.
func (pe *peer) meteredIdle(now time.Time) bool { return pe.metered() && !pe.busy(now) }

// meteredInterval is the pause between probes of an idle metered path; 0 for other paths, and for an older peer, which
// would answer the silence with introductions that cost more than the probes.
func (pe *peer) meteredInterval() time.Duration {
	if !pe.metered() || !pe.traits.KnowsMetered {
		return 0
	}
	return max(minMeteredInterval, time.Duration(pe.prober.gateways())*meteredIntervalPerPeer)
}

// dispensable reports whether a metered peer does without a silent direct address: another path works, and carries
// little traffic.
func (a *address) mayPostpone(now time.Time) bool {
	pe := a.peer
	return pe.metered() && !pe.isActive(now) && !a.isFallback() && pe.path != nil && pe.path.alive() && pe.path.defect() == NoDefect &&
		(a.dead && now.Sub(a.lastReply) >= minMeteredInterval || !a.validated && a.tries >= len(pe.prober.limits.budget.Gaps))
}

// postpone extends the pause after a probe to a dispensable address to a multiple of meteredRetry on the wall clock.
// Both ends then probe at the same time, as hole punching requires.
func (a *address) postpone(pause time.Duration, now time.Time) time.Duration {
	a.postponed = a.mayPostpone(now)
	if !a.postponed {
		return pause
	}
	return now.Add(pause).Truncate(meteredRetryInterval).Add(meteredRetryInterval).Sub(now)
}

// resumePostponed makes the addresses due that are no longer dispensable.
func (pe *peer) resumePostponed(now time.Time) {
	for _, a := range pe.addresses {
		if a.postponed && !a.mayPostpone(now) {
			a.postponed = false
			a.due = earliest(a.due, now)
		}
	}
}

// throughMetered reports whether a third site pays for what a path carries. Only a blocked path is worse.
func (a *address) throughMetered() bool { return a != nil && a.relay != nil && a.relay.traits.Metered }

// leaveMeteredRelays has the peers behind metered relays look for others, because an unmetered relay answers now.
func (p *Prober) leaveMeteredRelays(now time.Time) {
	for _, pe := range p.peers {
		if pe.path.throughMetered() {
			pe.relaySearch = relaySearch{due: now}
			p.schedule(pe, now)
		}
	}
	p.wakeUpIfNeeded()
}
