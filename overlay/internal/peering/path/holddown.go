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
	on     bool
	alive  bool // as last noted
	steady bool
	since  time.Time     // of steady
	until  time.Time     // end of the hold-down, while alive and not steady
	hold   time.Duration // of the present or last hold-down
	damped bool          // the next recovery begins with a hold-down

	busy     bool // it is guarded, and carries packets
	needed   bool // it carries packets, and there is an alternative path
	paused   bool // it is metered and idle
	recheck  recheck
	twin     time.Time // until then two machines are taken to have the peer's identity; zero: one has
	twinSeen bool      // the last reply of the peer had duplicateFlag
	relaying int       // paths that are relayed through the peer
}

// Watched paths. docs/decisions/0004-path-probes.md has the arithmetic.
const (
	// watchedLeast and the others give the probe interval of a watched path: watchedLeast; watchedCost
	// for each watched path, so that a gateway sends 100 probes a second, but not more than
	// watchedMost, because failover is promised within a second; watchedShare for each known peer, so
	// that a gateway that all others watch receives at most 400 probes a second.
	watchedLeast = 250 * time.Millisecond
	watchedMost  = 500 * time.Millisecond
	watchedCost  = 10 * time.Millisecond
	watchedShare = 2500 * time.Microsecond

	// watchedMissAfter and watchedGap are missAfter and burstGap of such a path:
	// dead 450 ms after the first probe that gets lost, up to 75 ms round trip.
	watchedMissAfter = 150 * time.Millisecond
	watchedGap       = 30 * time.Millisecond

	// A hold-down lasts firstHold, or twice as long as the last one, at most longestHold, if the path
	// was steady for less than holdMemory since and the peer has not restarted.
	firstHold   = 5 * time.Second
	longestHold = 20 * time.Second
	holdMemory  = 2 * time.Minute

	// twinsFor is how long a path is watched after two machines with the peer's
	// identity answered. Each is heard at least every pathMost.
	twinsFor = 30 * time.Second
)

// urgent reports whether the path is probed at the pace of watched ones.
func (w *watch) urgent() bool {
	return (w.on || w.relaying > 0) && !w.paused || w.needed || w.recheck.open || w.alive && !w.steady || !w.twin.IsZero()
}

// twins records that an earlier boot ID of the peer answered again: two machines have its identity. An
// operator will stop one of them, perhaps the one at the end of the path.
func (w *watch) twins(now time.Time) { w.twin = now.Add(twinsFor) }

// restarted ends the doubling of the hold-down. A gateway that has crashed takes its LAN's router address back after
// firstHold (failover.holdDown), however often that has happened.
func (w *watch) restarted(now time.Time) {
	w.hold, w.until = min(w.hold, firstHold), earliest(w.until, now.Add(firstHold))
}

// wakes is the end of the hold-down; the zero time if there is none.
func (w *watch) wakes() time.Time {
	if w.alive && !w.steady {
		return w.until
	}
	return time.Time{}
}

// note takes in whether the path answers.
func (w *watch) note(alive bool, now time.Time) {
	switch {
	case !alive && w.alive:
		w.died(now)
	case alive && !w.alive && w.damped:
		w.until = now.Add(w.hold)
	case alive && !w.alive, alive && !w.steady && !now.Before(w.until):
		w.steady, w.since = true, now
	}
	w.alive = alive
	if !now.Before(w.twin) {
		w.twin = time.Time{}
	}
}

func (w *watch) died(now time.Time) {
	w.damped = w.on || w.busy || !w.steady
	if w.damped {
		if w.steady && now.Sub(w.since) >= holdMemory {
			w.hold = 0
		}
		w.hold = min(max(firstHold, 2*w.hold), longestHold)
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
		if pe := p.peers[id]; pe != nil && !pe.watch.on {
			pe.watch.on = true
			if a := pe.path; a != nil && a.alive() && a.burst == 0 {
				a.due = earliest(a.due, now.Add(a.part(pe.watchedInterval())))
			}
			p.schedule(pe, now)
		}
	}
	for id := range p.watched {
		if pe := p.peers[id]; pe != nil {
			pe.watch.on = watched[id]
		}
	}
	p.watched = watched
	p.pokeIfEarlier()
}

// SetBackupUplink says whether there is a backup uplink to a peer, to which the caller fails over when the path
// dies. If so, the path is probed at the rate of watched ones while it carries packets.
func (p *Prober) SetBackupUplink(id trust.GatewayID, wary bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && pe.wary != wary {
		now := time.Now()
		pe.wary = wary
		p.update(pe, now)
	}
}

// watchedInterval is the pause between probes of a watched path.
func (pe *peer) watchedInterval() time.Duration {
	p := pe.prober
	cost := min(time.Duration(len(p.watched))*watchedCost, watchedMost)
	if pe.guarded { // few watch it
		return max(watchedLeast, cost)
	}
	return max(watchedLeast, cost, time.Duration(p.gateways())*watchedShare)
}
