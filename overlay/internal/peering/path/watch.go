package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// watch holds the fast failure detection and the hold-down of a peer's path. Guarded by Prober.mu.
//
// A route fails over from a path that died, and back when the path is steady again. A flapping path
// would take its routes with it each time, and every move breaks connections. So a path that died
// while watched is held down: it has to answer for a hold time, which doubles while it keeps flapping.
type watch struct {
	requested     bool
	alive         bool // as last noted
	steady        bool
	steadySince   time.Time     // of steady
	holdDownUntil time.Time     // end of the hold-down, while alive and not steady
	holdDown      time.Duration // of the present or last hold-down
	damped        bool          // the next recovery begins with a hold-down

	requestedWhileBusy bool // it is guarded, and carries packets
	busyWithBackup     bool // it carries packets, and there is an alternative path
	paused             bool // it is metered and idle
	revalidation       revalidation
	duplicateUntil     time.Time // until then two machines are taken to have the peer's identity; zero: one has
	peerSeesDuplicate  bool      // the last reply of the peer had duplicateFlag
	relayedPaths       int       // paths that are relayed through the peer
}

// Watched paths. docs/decisions/0004-path-probes.md has the arithmetic.
const (
	// watchedLeast and the others give the probe interval of a watched path: watchedLeast; watchedCost
	// for each watched path, so that a gateway sends 100 probes a second, but not more than
	// watchedMost, because failover is promised within a second; watchedShare for each known peer, so
	// that a gateway that all others watch receives at most 400 probes a second.
	minWatchedInterval     = 250 * time.Millisecond
	maxWatchedInterval     = 500 * time.Millisecond
	watchedIntervalPerPath = 10 * time.Millisecond
	watchedIntervalPerPeer = 2500 * time.Microsecond

	// watchedMissAfter and watchedGap are missAfter and burstGap of such a path:
	// dead 450 ms after the first probe that gets lost, up to 75 ms round trip.
	watchedReplyTimeout = 150 * time.Millisecond
	watchedBurstGap     = 30 * time.Millisecond

	// A hold-down lasts firstHold, or twice as long as the last one, at most longestHold, if the path
	// was steady for less than holdMemory since and the peer has not restarted.
	minHoldDown = 5 * time.Second
	maxHoldDown = 20 * time.Second
	flapWindow  = 2 * time.Minute

	// twinsFor is how long a path is watched after two machines with the peer's
	// identity answered. Each is heard at least every pathMost.
	duplicateFor = 30 * time.Second
)

// urgent reports whether the path is probed at the pace of watched ones.
func (w *watch) enabled() bool {
	return (w.requested || w.relayedPaths > 0) && !w.paused || w.busyWithBackup || w.revalidation.running || w.alive && !w.steady || !w.duplicateUntil.IsZero()
}

// twins records that an earlier boot ID of the peer answered again: two machines have its identity. An
// operator will stop one of them, perhaps the one at the end of the path.
func (w *watch) duplicateSeen(now time.Time) { w.duplicateUntil = now.Add(duplicateFor) }

// restarted ends the doubling of the hold-down. A gateway that has crashed takes its LAN's router address back after
// firstHold (failover.holdDown), however often that has happened.
func (w *watch) resetHoldDown(now time.Time) {
	w.holdDown = min(w.holdDown, minHoldDown)
	w.holdDownUntil = earliest(w.holdDownUntil, now.Add(minHoldDown))
}

// wakes is the end of the hold-down; the zero time if there is none.
func (w *watch) deadline() time.Time {
	if w.alive && !w.steady {
		return w.holdDownUntil
	}
	return time.Time{}
}

// note takes in whether the path answers.
func (w *watch) setAlive(alive bool, now time.Time) {
	switch {
	case !alive && w.alive:
		w.recordFailure(now)
	case alive && !w.alive && w.damped:
		w.holdDownUntil = now.Add(w.holdDown)
	case alive && !w.alive, alive && !w.steady && !now.Before(w.holdDownUntil):
		w.steady = true
		w.steadySince = now
	}
	w.alive = alive
	if !now.Before(w.duplicateUntil) {
		w.duplicateUntil = time.Time{}
	}
}

func (w *watch) recordFailure(now time.Time) {
	w.damped = w.requested || w.requestedWhileBusy || !w.steady
	if w.damped {
		if w.steady && now.Sub(w.steadySince) >= flapWindow {
			w.holdDown = 0
		}
		w.holdDown = min(max(minHoldDown, 2*w.holdDown), maxHoldDown)
	}
	w.steady = false
}

// Watch replaces the set of peers whose failure is to be detected within a second. It is for paths
// whose failure causes a failover, because they are probed several times a second. A path that died
// while watched is Alive as soon as it answers again, but Steady only after a hold-down of some
// seconds; other paths are Steady while they are Alive.
func (p *Prober) Watch(peers []trust.GatewayID) {
	watched := make(map[trust.GatewayID]bool, len(peers))
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for _, id := range peers {
		watched[id] = true
		if pe := p.peers[id]; pe != nil && !pe.watch.requested {
			pe.watch.requested = true
			if a := pe.path; a != nil && a.alive() && a.burstLeft == 0 {
				a.due = earliest(a.due, now.Add(a.randomUpTo(pe.watchedInterval())))
			}
			p.schedule(pe, now)
		}
	}
	for id := range p.watched {
		if pe := p.peers[id]; pe != nil {
			pe.watch.requested = watched[id]
		}
	}
	p.watched = watched
	p.wakeUpIfNeeded()
}

// SetBackupUplink says whether there is a backup uplink to a peer, to which the caller fails over when the path
// dies. If so, the path is probed at the rate of watched ones while it carries packets.
func (p *Prober) SetBackupUplink(id trust.GatewayID, hasBackup bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && pe.hasBackupUplink != hasBackup {
		now := time.Now()
		pe.hasBackupUplink = hasBackup
		p.update(pe, now)
	}
}

// watchedInterval is the pause between probes of a watched path.
func (pe *peer) watchedInterval() time.Duration {
	p := pe.prober
	cost := min(time.Duration(len(p.watched))*watchedIntervalPerPath, maxWatchedInterval)
	if pe.watchWhileBusy { // few watch it
		return max(minWatchedInterval, cost)
	}
	return max(minWatchedInterval, cost, time.Duration(p.gateways())*watchedIntervalPerPeer)
}
