package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// watch holds the state of the fast failure detection and of the hold-down of a peer's path. Prober.mu guards all
// fields.
//
// A route fails over when its path dies, and fails back when the path is steady again. A flapping path would move
// its routes each time, and every move breaks connections. A path that died while watched is therefore held down:
// the path must answer for the hold-down time, which doubles while the path keeps flapping.
type watch struct {
	requested     bool          // Prober.Watch lists the peer
	alive         bool          // the path was alive at the last setAlive
	steady        bool          // the path is alive and not held down
	steadySince   time.Time     // when the path became steady
	holdDownUntil time.Time     // end of the hold-down, while alive and not steady
	holdDown      time.Duration // duration of the current or last hold-down
	damped        bool          // the next recovery begins with a hold-down

	requestedWhileBusy bool // Prober.WatchWhileBusy lists the peer, and the path is busy
	busyWithBackup     bool // the path is busy, and a backup uplink or standby gateway exists
	paused             bool // the path is metered and idle
	revalidation       revalidation
	duplicateUntil     time.Time // until this time, the peer's identity counts as duplicated; otherwise zero
	peerSeesDuplicate  bool      // the last reply of the peer had duplicateFlag
	relayedPaths       int       // number of selected paths that the peer relays
}

// These are the timers of watched paths. docs/decisions/0004-path-probes.md has the arithmetic.
const (
	// minWatchedInterval is the minimum probe interval of a watched path. The interval is watchedIntervalPerPath
	// for each watched path, so that a gateway sends 100 probes a second, but only up to maxWatchedInterval,
	// because failover is promised within a second. Even beyond that maximum, the interval is at least
	// watchedIntervalPerPeer for each known peer, so that a gateway that all peers watch receives at most 400
	// probes a second.
	minWatchedInterval     = 250 * time.Millisecond
	maxWatchedInterval     = 500 * time.Millisecond
	watchedIntervalPerPath = 10 * time.Millisecond
	watchedIntervalPerPeer = 2500 * time.Microsecond

	// watchedReplyTimeout and watchedBurstGap replace minReplyTimeout and burstGap on a watched path. With an RTT
	// of up to 75 ms, the path is dead 450 ms after the first lost probe.
	watchedReplyTimeout = 150 * time.Millisecond
	watchedBurstGap     = 30 * time.Millisecond

	// minHoldDown is the first hold-down. The hold-down doubles, up to maxHoldDown, if the path was steady for less
	// than flapWindow and the peer has not restarted.
	minHoldDown = 5 * time.Second
	maxHoldDown = 20 * time.Second
	flapWindow  = 2 * time.Minute

	// duplicateFor is how long a path is watched after two machines with the peer's identity have answered. Each
	// machine is heard at least every maxPathInterval.
	duplicateFor = 30 * time.Second
)

// enabled reports whether the path is watched, for any reason. Besides the paths on which a failover depends, that is a
// path under revalidation (migration.go), a path that is held down, and the path to a duplicated identity.
func (w *watch) enabled() bool {
	wanted := (w.requested || w.relayedPaths > 0) && !w.paused
	heldDown := w.alive && !w.steady
	duplicate := !w.duplicateUntil.IsZero()
	return wanted || w.busyWithBackup || w.revalidation.running || heldDown || duplicate
}

// duplicateSeen records that two machines have answered with the peer's
// identity. An operator will stop one machine, perhaps the machine at the end of the selected path.
func (w *watch) duplicateSeen(now time.Time) { w.duplicateUntil = now.Add(duplicateFor) }

// resetHoldDown shortens the hold-down to minHoldDown after a restart of the peer. A gateway that has crashed
// reclaims the router address of its LAN after the same time (failover.holdDown), however often it has crashed.
func (w *watch) resetHoldDown(now time.Time) {
	w.holdDown = min(w.holdDown, minHoldDown)
	w.holdDownUntil = earliest(w.holdDownUntil, now.Add(minHoldDown))
}

// deadline returns the end of the hold-down, or the zero time if the path is not held down.
func (w *watch) deadline() time.Time {
	if w.alive && !w.steady {
		return w.holdDownUntil
	}
	return time.Time{}
}

// setAlive records whether the path is alive, and starts or ends the hold-down.
func (w *watch) setAlive(alive bool, now time.Time) {
	switch {
	case !alive && w.alive:
		w.recordFailure(now)
	case alive && !w.alive && w.damped: // The path recovers, and its hold-down begins.
		w.holdDownUntil = now.Add(w.holdDown)
	case alive && !w.alive, alive && !w.steady && !now.Before(w.holdDownUntil):
		// The path recovers without a hold-down, or its hold-down is over.
		w.steady = true
		w.steadySince = now
	}
	w.alive = alive
	if !now.Before(w.duplicateUntil) {
		w.duplicateUntil = time.Time{}
	}
}

// recordFailure computes the hold-down that begins when the path recovers.
func (w *watch) recordFailure(now time.Time) {
	// A path that is not steady has failed during its hold-down, so the next recovery is held down too.
	w.damped = w.requested || w.requestedWhileBusy || !w.steady
	if w.damped {
		if w.steady && now.Sub(w.steadySince) >= flapWindow { // The path was not flapping, so the doubling starts again.
			w.holdDown = 0
		}
		w.holdDown = min(max(minHoldDown, 2*w.holdDown), maxHoldDown)
	}
	w.steady = false
}

// Watch replaces the set of peers whose failure must be detected within a second. Watched paths are probed several
// times a second, so Watch is meant for paths whose failure causes a failover. A path that died while watched is
// Alive as soon as it answers again, but Steady only after a hold-down of some seconds. Other paths are Steady
// while they are Alive.
func (p *Prober) Watch(peers []trust.GatewayID) {
	watched := make(map[trust.GatewayID]bool, len(peers))
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for _, id := range peers {
		watched[id] = true
		if pe := p.peers[id]; pe != nil && !pe.watch.requested {
			pe.watch.requested = true
			// The first probe comes at a random time within the interval, so that the watched paths are not probed all at once.
			if a := pe.path; a != nil && a.alive() && a.burstLeft == 0 {
				a.due = earliest(a.due, now.Add(a.randomUpTo(pe.watchedInterval())))
			}
			p.schedule(pe, now)
		}
	}
	// The peers of the previous set stay watched only if the new set has them.
	for id := range p.watched {
		if pe := p.peers[id]; pe != nil {
			pe.watch.requested = watched[id]
		}
	}
	p.watched = watched
	p.wakeUpIfNeeded()
}

// SetBackupUplink says whether the caller can fail over to a backup uplink when the path of a peer dies. If so, the
// path is watched while it carries packets.
func (p *Prober) SetBackupUplink(id trust.GatewayID, hasBackup bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && pe.hasBackupUplink != hasBackup {
		now := time.Now()
		pe.hasBackupUplink = hasBackup
		p.update(pe, now)
	}
}

// watchedInterval returns the probe interval of a watched path.
func (pe *peer) watchedInterval() time.Duration {
	p := pe.prober
	cost := min(time.Duration(len(p.watched))*watchedIntervalPerPath, maxWatchedInterval)
	if pe.watchWhileBusy { // Only the few gateways that send traffic to this peer watch it.
		return max(minWatchedInterval, cost)
	}
	return max(minWatchedInterval, cost, time.Duration(p.gateways())*watchedIntervalPerPeer)
}
