package path

import (
	"slices"
	"time"
)

// A black hole is a path that passes short probes, but no probe of any size in Config.MTUSizes. Such a path carries no
// TCP data, because no MTU and no fragment size fits the path (the state ERROR of RFC 8899, section 5.2). After
// blackHoleSearches MTU searches with that result, the path is marked as blocked, so that both ends leave it.

const (
	// controlSize is the length of the short probe that accompanies the long probes of a search. Its reply tells a
	// black hole from an outage.
	controlSize = probeSize + 16
	// blackHoleSearches is how many searches in a row get a reply to the short probe only, before the path is blocked.
	blackHoleSearches = 3
)

// blackHole counts the searches of one address that no long probe has passed. Prober.mu guards all fields.
type blackHole struct {
	failedSearches int
	lastRetest     time.Time
}

func (a *address) isBlackHole() bool { return a.blackHole.failedSearches >= blackHoleSearches }

// hasBlackHole reports whether any address of the peer is a black hole. The other paths may share the cause.
func (pe *peer) hasBlackHole() bool {
	return slices.ContainsFunc(pe.addresses, (*address).isBlackHole)
}

// recordFailedSearch repeats a search that only the short probe has passed, or blocks the path.
func (p *Prober) recordFailedSearch(pe *peer, now time.Time) {
	a := pe.mtu.path
	if a.isBlackHole() { // The path is blocked already.
		return
	}
	a.blackHole.failedSearches++
	if !a.isBlackHole() {
		pe.mtu.probedSize = p.maxProbeSize(a)
		pe.mtu.due = now
		return
	}
	a.test = framedTest{failed: true} // Prober.Unblock does not clear the defect of a path whose test has failed.
	a.block(testedHoldDown, now)
	p.update(pe, now)
}

// retestBlackHole returns the long probe that accompanies a plain probe to a black hole. The hold-down lasts until
// a long probe is answered.
func (a *address) retestBlackHole(now time.Time) []*pendingProbe {
	// The hold-down is extended for as long as a reply may take.
	if lastReply := now.Add(lossTimeout); a.holdDownUntil.Before(lastReply) {
		a.holdDownUntil = lastReply
	}
	if now.Sub(a.blackHole.lastRetest) < retestInterval {
		return nil
	}
	a.blackHole.lastRetest = now
	return []*pendingProbe{{peer: a.peer, to: a, size: a.peer.prober.cfg.MTUSizes[0]}}
}
