package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// choose picks the path among the addresses that answer, and updates the hold-down state.
func (pe *peer) updatePath(now time.Time) {
	defer pe.updateRelays(now)
	previous := pe.path
	wasWatched := pe.watch.enabled()
	wasAlive := pe.watch.alive
	pe.selectPath(now)
	a := pe.path
	if a != previous {
		pe.startMTUSearch(now)
	}
	pe.updateWatch(now)
	pe.resumePostponed(now)
	pe.watch.requestedWhileBusy = pe.watchWhileBusy && pe.watch.busyWithBackup
	pe.watch.setAlive(a != nil && a.alive(), now)
	switch {
	case wasAlive && !pe.watch.alive:
		pe.downSince = now
		pe.mtu = mtuSearch{} // the path may return with another MTU
	case !wasAlive && pe.watch.alive && now.Sub(pe.downSince) >= sweepAfterOutage:
		pe.prober.sweep.schedule(pe.id, now)
	}
	if pe.watch.enabled() && (!wasWatched || a != previous) && a.alive() && a.inFlight == nil {
		a.due = earliest(a.due, now)
	}
}

// noteUse watches a path or not, as its traffic demands.
func (pe *peer) updateWatch(now time.Time) {
	pe.watch.busyWithBackup = (pe.hasBackupUplink || pe.watchWhileBusy) && pe.busy(now)
	pe.watch.paused = pe.meteredIdle(now)
}

func (pe *peer) selectPath(now time.Time) {
	var best *address
	for _, a := range pe.addresses {
		if a.alive() && pe.eligible(a) && (best == nil || a.beats(best)) {
			best = a
		}
	}
	if best == nil || best == pe.path {
		return
	}
	if current := pe.path; current != nil && current.alive() && !worthSwitching(best, current) {
		return
	}
	pe.setPath(best, now)
	pe.pruneAddresses()
}

// eligible reports whether a may replace the path. While the path is dead, an
// address that has answered since the trouble began; otherwise one that we know
// well enough to compare.
func (pe *peer) eligible(a *address) bool {
	current := pe.path
	switch {
	case current == nil || a == current:
		return true
	case !current.alive():
		return !a.lastReply.Before(current.suspectSince)
	default:
		return a.samples >= initialSamples
	}
}

// better reports whether a is faster than the path by enough to move, or of a better grade or kind.
func worthSwitching(a, path *address) bool {
	if a.penalty() != path.penalty() {
		return a.penalty() < path.penalty()
	}
	if a.kind() != path.kind() {
		return a.kind() < path.kind()
	}
	gain := path.rtt - a.rtt
	return gain >= minRTTGain && float64(gain) >= minRelativeGain*float64(path.rtt)
}

func (a *address) relayID() trust.GatewayID {
	if a.relay == nil {
		return trust.GatewayID{}
	}
	return a.relay.id
}

// current is the path as others see it.
func (pe *peer) current() (Path, bool) {
	a := pe.path
	if a == nil {
		return Path{}, false
	}
	p := Path{Via: a.via, RTT: a.rtt, Proven: a.lastReply, Loss: a.loss, Alive: a.alive(), Steady: pe.watch.steady, MTU: a.mtu}
	p.Watched = pe.watch.requested || pe.watch.requestedWhileBusy || p.Alive && !p.Steady
	p.IdleDown = !p.Alive && pe.idleInLargeMesh(time.Now())
	p.Duplicate = !pe.watch.duplicateUntil.IsZero()
	p.SeesDuplicate = pe.watch.peerSeesDuplicate
	p.Relay = a.relayID()
	p.Defect = a.defect()
	p.Avoided = pe.avoided()
	if leg := pe.leg(); leg != nil && leg != a {
		p.Leg = leg.via
	}
	return p, true
}
