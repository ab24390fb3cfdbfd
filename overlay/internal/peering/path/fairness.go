package path

import (
	"slices"
	"time"
)

// Backoff, hints and triggered checks decide how soon an address is probed. This file decides how late an address can
// be probed, whatever those mechanisms do. The package comment has the rules, under "Fair schedule".

const (
	// fastRetry is the longest pause between two probes to an address of an unreachable peer. With the 5 s after
	// which WireGuard repeats a handshake initiation, packets pass again within 30 s of a repair.
	fastRetry = 15 * time.Second
	// slowRetry replaces fastRetry on an idle metered path, and after an outage of slowRetryAfter.
	slowRetry      = time.Minute
	slowRetryAfter = time.Hour
)

// retryInterval returns the longest pause between two probes to each address of the peer, or 0 while the peer is reachable.
func (pe *peer) retryInterval(now time.Time) time.Duration {
	interval := fastRetry
	switch {
	case pe.watch.alive:
		return 0
	case pe.meteredIdle(now), now.Sub(pe.downSince) >= slowRetryAfter, !pe.hasAnswered():
		interval = slowRetry
	}
	return pe.spacedIfUnused(interval, now)
}

// spacedIfUnused lengthens an interval for an unreachable and unused peer to the interval of an idle path.
func (pe *peer) spacedIfUnused(d time.Duration, now time.Time) time.Duration {
	switch {
	case !pe.unused(now):
		return d
	case now.Sub(pe.downSince) >= longOutage:
		return max(d, longOutageFactor*pe.prober.retrySpacing())
	}
	return max(d, pe.prober.retrySpacing())
}

// hasAnswered reports whether the peer has answered in this run, or directly in the previous run.
func (pe *peer) hasAnswered() bool {
	return pe.path != nil || slices.ContainsFunc(pe.addresses, (*address).fromPreviousRun)
}

// limitPauses brings the next relay search, and the next probe of each silent address, forward to the retry interval.
// Prober.schedule calls limitPauses after every change of the peer.
func (pe *peer) limitPauses(now time.Time) {
	interval := pe.retryInterval(now)
	if interval == 0 {
		return
	}
	if search := &pe.relaySearch; !search.last.IsZero() {
		search.due = earliest(search.due, search.last.Add(interval))
	}
	if !pe.hasAnswered() {
		return // Nothing but its own record says that the addresses are the peer's, so they keep their backoff.
	}
	for _, a := range pe.addresses {
		if !a.alive() {
			a.due = earliest(a.due, latest(a.lastSent.Add(interval), a.heldUntil))
		}
	}
}

// check describes the next check of an unvalidated address to the rate limits.
func (a *address) check(now time.Time) check {
	first := a.lastTry.IsZero()
	periodic := !first && now.Sub(a.lastTry) >= fastRetry
	return check{
		peer:       a.peer.id,
		to:         a.via.Name().Addr(),
		ordinary:   first || periodic,
		skipsPeer:  periodic || a.answersProbe || a.isFallback(),
		skipsTotal: a.skipsQueue,
	}
}
