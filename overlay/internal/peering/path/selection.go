package path

import (
	"cmp"
	"time"
)

const (
	// minRelativeGain and minRTTGain are the hysteresis of path selection. A backup replaces a working path of the
	// same kind only if the RTT of the backup is lower by both amounts.
	minRelativeGain = 0.2
	minRTTGain      = 2 * time.Millisecond
)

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

// isFallback reports whether the address uses a second port, TLS or a relay. The Prober creates fallback addresses
// itself, whereas the caller lists direct addresses.
func (a *address) isFallback() bool { return a.kind() != kindDirect }

// compare orders paths by penalty, kind and RTT, best first.
func (a *address) compare(b *address) int {
	return cmp.Or(cmp.Compare(a.penalty(), b.penalty()), cmp.Compare(a.kind(), b.kind()), cmp.Compare(a.rtt, b.rtt))
}

func (a *address) beats(b *address) bool { return a.compare(b) < 0 }

// updatePath selects the path, and then updates the MTU search, the watch state and the relayed paths. It is called after
// each event that may change the selection, such as a reply or a timeout.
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
		pe.mtu = mtuSearch{} // The path may return with another MTU.
	case !wasAlive && pe.watch.alive && now.Sub(pe.downSince) >= sweepAfterOutage:
		pe.prober.sweep.schedule(pe.id, now) // A partition may have healed, so other peers may be back too.
	}
	newlyWatched := pe.watch.enabled() && (!wasWatched || a != previous)
	if newlyWatched && a.alive() && a.inFlight == nil { // The next probe must not wait for the longer, unwatched interval.
		a.due = earliest(a.due, now)
	}
}

// updateWatch updates the parts of the watch state that depend on traffic.
func (pe *peer) updateWatch(now time.Time) {
	pe.watch.busyWithBackup = (pe.hasBackupUplink || pe.watchWhileBusy) && pe.busy(now)
	pe.watch.paused = pe.meteredIdle(now)
}

// selectPath selects the best eligible address, unless the selected path works and the gain is too small.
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

// eligible reports whether a may replace the selected path. If the path is dead, a must have answered since the
// path became suspect, because the same failure may have hit a too. If the path is alive, a must have enough RTT samples.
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

// worthSwitching reports whether a should replace a working path: a has a lower penalty, a better kind, or a
// sufficiently lower RTT.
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
