package path

import (
	"encoding/binary"
	"math/bits"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// peer is what a Prober knows about another gateway. Guarded by Prober.mu.
type peer struct {
	id                 trust.GatewayID
	addresses          []*address
	path               *address // validated; nil before the first reply
	removed            bool
	usedAsRelay        bool // other peers were probed through it
	hadLeg             bool // it was reached without a relay when that was looked at last
	lastReported       reportedPath
	downSince          time.Time // since when it does not answer, if it does not
	lastTriggered      time.Time // when OnProbe last made it due
	triggeredByRestart bool      // then for another boot ID

	watch           watch
	mayIdle         bool
	watchWhileBusy  bool      // see Prober.WatchWhileBusy
	hasBackupUplink bool      // see Prober.SetBackupUplink
	lastUsed        time.Time // the last reported packet to it
	// uses counts the reported packets, and confirmed those before the last answered probe of the path.
	uses, confirmedUses uint64

	deadline time.Time // when it wants attention; its key in Prober.table
	queuePos int       // in Prober.table
	prober   *Prober

	boot          trust.BootID
	previousBoot  trust.BootID // the start before boot
	bootProbeSent time.Time    // when the probe was sent whose answer told boot
	restarts      bucket       // that were followed at once

	mtu         mtuSearch
	longPackets uint32 // packets at the last look
	relaySearch relaySearch

	traits    Traits
	rule      Rule
	forbidden []Candidate // named, but the rule forbids direct paths

	lastActive, lastLoaded time.Time // see Prober.Active
	comparison             comparison
}

// published is what OnChange was last told.
type reportedPath struct {
	via           via.Path
	alive, steady bool
	duplicate     bool
	mtu           int
	ok            bool
	leg           via.Path
	defect        Defect
	avoided       Defect
}

// address is one address of a peer.
//
//	unproven --reply--> alive --a miss--> suspect --all of a burst missed--> dead
//	                      ^----reply---------'----------------------------------'
type address struct {
	peer    *peer
	via     via.Path
	source  Source
	relay   *peer // through which it leads; nil: none
	listed  bool  // by the last SetPeer
	removed bool  // no longer in peer.addresses

	due       time.Time // of the next probe
	queuePos  int       // in Prober.waiters
	postponed bool      // due is later than usual, see metered.go

	// While not validated.
	tries      int
	lastTry    time.Time
	created    time.Time // when it became known
	skipsQueue bool      // its peer was heard: the next try does not wait for its turn

	// Once validated.
	validated    bool
	lastReply    time.Time // last reply
	lastSent     time.Time // when something was sent there last
	rtt          time.Duration
	rttVar       time.Duration // mean deviation from rtt
	minRTT       time.Duration // lowest RTT; 0: unknown
	samples      int           // round trips of ordinary probes
	longLoss     float64       // smoothed loss of long probes that fit the path MTU
	loss         float64
	suspectSince time.Time // of the first miss after the last reply; zero: none is missing
	burstLeft    int       // probes that a suspect address is still to be sent
	dead         bool
	repeatUntil  time.Time     // until then the pause is recallPause, if it is silent
	inFlight     *pendingProbe // the latest probe whose answer is awaited; never of a dead address
	reflexive    netip.AddrPort
	noNAT        bool // see Config.Untranslated
	mtu          int
	jitterState  uint64 // spreads the probes of many addresses over time

	defects
	test framedTest
}

// setCandidates replaces what is named and keeps what answers.
func (pe *peer) setCandidates(listed []Candidate, now time.Time) {
	if pe.rule.Use == UseRelay {
		pe.forbidden = listed
		listed = nil
	}
	for _, a := range pe.addresses {
		a.listed = a.isFallback()
	}
	for _, c := range listed {
		if a := pe.find(c.Via); a != nil {
			pe.prober.checklist.remove(a) // its turn depends on the source
			a.listed = true
			a.source = c.Source
			continue
		}
		pe.addresses = append(pe.addresses, &address{
			peer: pe, via: c.Via, source: c.Source, listed: true, due: now, created: now,
			skipsQueue:  c.Source == Proven, // of the previous run: a restarted gateway notifies all peers at once
			jitterState: binary.BigEndian.Uint64(pe.id[:8]) ^ uint64(c.Via.Name().Port()) ^ pe.prober.cfg.Seed,
		})
	}
	pe.pruneAddresses()
}

func (pe *peer) find(path via.Path) *address {
	for _, a := range pe.addresses {
		if a.via == path {
			return a
		}
	}
	return nil
}

// tidy forgets addresses that are not named, unless they answer or are the path, and relayed paths
// that are no longer needed.
func (pe *peer) pruneAddresses() {
	pe.forget(func(a *address) bool {
		closed := a.dead && a.source == Probed && a.remoteDefect != NoDefect // the peer's second port
		return closed || !a.listed && !a.alive() || pe.hasGoodDirectPath() && a.kind() > pe.path.kind()
	})
}

// forget gives up some addresses, but never the path.
func (pe *peer) forget(matches func(*address) bool) {
	pe.addresses = slices.DeleteFunc(pe.addresses, func(a *address) bool {
		a.removed = a != pe.path && matches(a)
		if a.removed {
			pe.prober.checklist.remove(a)
		}
		return a.removed
	})
}

// alive reports whether replies come.
func (a *address) alive() bool { return a.validated && !a.dead }

// urgent reports whether a is a path whose death is to be noticed at once.
func (a *address) watched() bool { return a == a.peer.path && a.peer.watch.enabled() }

// replyTimeout is how long a reply may take before it counts as missing. A watched path is suspected
// sooner, since that costs only a burst.
func (a *address) replyTimeout() time.Duration {
	lower := minReplyTimeout
	expected := 2*a.rtt + 4*a.rttVar
	switch {
	case a.watched() && a.suspectSince.IsZero():
		lower = watchedReplyTimeout
		expected = a.rtt + 3*a.rttVar
	case a.watched():
		lower = watchedReplyTimeout
		expected = a.rtt + a.rtt/4 + 4*a.rttVar
	}
	upper := min(max(minReplyTimeout, 2*a.rtt), challengeLifetime)
	return min(max(lower, expected), upper)
}

// gap is the pause between the probes of a burst.
func (a *address) burstInterval() time.Duration {
	if a.watched() {
		return watchedBurstGap
	}
	return burstGap
}

// attention is the time of the next event of an address.
func (a *address) deadline() time.Time {
	if a.inFlight != nil && a.burstLeft == 0 {
		return a.inFlight.sent.Add(a.replyTimeout())
	}
	return earliest(a.due, a.keepaliveDue())
}

// probeDue reports whether it is time to probe a validated address.
func (a *address) probeDue(now time.Time) bool {
	return a.validated && (a.inFlight == nil || a.burstLeft > 0) && !a.due.After(now)
}

// probed records a probe to a validated address.
func (a *address) recordProbe(probe *pendingProbe) {
	if a.dead {
		a.due = probe.sent.Add(a.repeatOr(a.postpone(a.peer.interval(a, probe.sent), probe.sent), probe.sent))
		return
	}
	a.inFlight = probe
	if a.burstLeft > 0 {
		a.burstLeft--
		a.due = probe.sent.Add(a.burstInterval())
	}
}

// known reports whether the peer was at an unproven address in the run before.
func (a *address) fromPreviousRun() bool { return a.source == Proven }

// tried notes a probe to an unproven address and plans the next.
func (a *address) recordTry(now time.Time, b *Budget) {
	a.lastTry = now
	a.skipsQueue = false
	pause := b.backoff(a.tries)
	switch {
	case a.tries < len(b.Gaps):
	case a.mayPostpone(now):
		pause = a.postpone(min(pause, maxPathInterval), now)
	case a.peer.direct() && !a.peer.path.isFallback() && a.extendIfIdle(maxPathInterval, now) > maxPathInterval:
		pause = max(pause, a.jittered(a.peer.idleInterval())) // a better path is not urgent
	case a.fromPreviousRun():
		pause = a.repeatOr(a.jittered(previousRunFactor*a.deadInterval(now)), now)
	}
	a.tries++
	a.due = now.Add(pause)
}

// recall is the pause after a probe to an address that is silent.
func (a *address) repeatOr(pause time.Duration, now time.Time) time.Duration {
	if now.Before(a.repeatUntil) {
		return repeatInterval
	}
	return pause
}

// hurry schedules a peer that probably answers: its current and former addresses are probed four
// times, to survive packet loss.
func (pe *peer) probeRepeatedly(at time.Time, pause time.Duration) {
	for _, a := range pe.addresses {
		a.repeatUntil = at.Add(repeatFor)
	}
	pe.probeSoon(at, pause)
}

// retry restarts the tries at the addresses of a peer that has never answered, because it knows this
// gateway now and earlier probes may have come too early. The next one comes after pause, ahead of the
// other peers that never answered, most of which may not know this gateway yet.
func (pe *peer) restartChecks(now time.Time, pause time.Duration) {
	for _, a := range pe.addresses {
		at := a.lastTry.Add(pause)
		if at.Before(now) {
			at = now
		}
		if !a.validated && !a.fromPreviousRun() {
			a.due = earliest(a.due, at)
			a.tries = 0
			a.skipsQueue = true
		}
	}
}

// kick schedules the current and former addresses of a peer, and others if pause has passed since
// their last try. A burst keeps its rate: it must outlast a short outage.
func (pe *peer) probeSoon(at time.Time, pause time.Duration) {
	for _, a := range pe.addresses {
		wait := pause
		if a.fromPreviousRun() {
			wait = min(pause, repeatInterval)
		}
		if a.burstLeft == 0 && (a.validated || at.Sub(a.lastTry) >= wait) {
			a.due = earliest(a.due, at)
		}
	}
}

// restarted schedules a peer that seems to have restarted. A probe in flight went to its previous run.
func (pe *peer) probeAfterRestart(now time.Time, pause time.Duration) {
	for _, a := range pe.addresses {
		if a.burstLeft == 0 {
			a.inFlight = nil
		}
	}
	pe.probeSoon(now, pause)
}

// learnBoot notes the start that a reply told, and reports whether it is
// another one. The reply to an older probe does not bring back an older start.
func (pe *peer) learnBoot(boot trust.BootID, sent time.Time) bool {
	if sent.Before(pe.bootProbeSent) {
		return false
	}
	pe.bootProbeSent = sent
	changed := boot != pe.boot
	// Two machines with one identity answer alternately, each to the probe that the other's reply
	// caused.
	if changed && pe.boot != (trust.BootID{}) && pe.restarts.wait(sent, restartRate, restartBurst) == 0 {
		pe.restarts.take()
		pe.dropPreviousBoot(sent)
	}
	if changed {
		if boot == pe.previousBoot {
			pe.watch.duplicateSeen(sent)
		} else {
			pe.watch.resetHoldDown(sent)
		}
		pe.previousBoot = pe.boot
		pe.boot = boot
	}
	return changed
}

// dropPreviousBoot gives up the addresses of the peer's previous run: a restarted program may have
// another port, and its new address would wait until the old one is dead. An address that the new run
// has too answers the probe that is due now.
func (pe *peer) dropPreviousBoot(now time.Time) {
	for _, a := range pe.addresses {
		if a.alive() {
			a.dead = true
			a.inFlight = nil
			a.burstLeft = 0
			a.due = now
		}
	}
}

// answered notes a reply.
func (pe *peer) recordReply(probe *pendingProbe, now time.Time) {
	a := probe.to
	if !a.validated {
		a.validated = true
		a.samples = 0
		a.loss = 0
		a.tries = 0
		a.skipsQueue = false
		if pe.hasBlockedPath() {
			a.beginTest(now)
		}
	}
	a.updateRTT(now.Sub(probe.sent), probe.size)
	a.loss -= a.loss / 16
	revived := a.dead
	a.postponed = false
	a.dead = false
	a.suspectSince = time.Time{}
	a.burstLeft = 0
	a.lastReply = now
	if probe.size > probeSize {
		a.longLoss -= a.longLoss / 16
		pe.mtu.recordReply(probe, now)
	} else {
		if a == pe.path {
			pe.confirmedUses = max(pe.confirmedUses, probe.uses)
			pe.updateWatch(now)
		}
		pe.startMTUSearch(now)
		a.onPlainReply(now)
	}
	if a.inFlight == nil && pe.lastTriggered.After(probe.sent) {
		return // what is to be asked now is not answered: see restarted
	}
	if probe.size == probeSize || revived {
		a.inFlight = nil
		a.due = probe.sent.Add(pe.interval(a, now))
	}
}

// measured notes a round-trip time, smoothed as in RFC 6298, section 2.
func (a *address) updateRTT(rtt time.Duration, size int) {
	if size > probeSize && a.samples > 0 {
		return
	}
	a.updateMinRTT(rtt)
	a.samples++
	if a.samples == 1 {
		a.rtt = rtt
		a.rttVar = rtt / 4
	} else {
		a.rttVar += ((rtt - a.rtt).Abs() - a.rttVar) / 4
		a.rtt += (rtt - a.rtt) / 8
	}
}

func (a *address) updateMinRTT(rtt time.Duration) {
	if a.minRTT == 0 || rtt < a.minRTT {
		a.minRTT = rtt
	}
}

// interval is the time between two probes of a validated address.
func (pe *peer) interval(a *address, now time.Time) time.Duration {
	var d time.Duration
	onlyAddress := len(pe.addresses) == 1 && pe.idleInLargeMesh(now) // there is nothing to compare
	switch {
	case a.dead && pe.idleInLargeMesh(now):
		// Random, or after a partition no gateway would probe for minutes.
		return minPathInterval + a.randomUpTo(2*time.Duration(pe.prober.gateways())*deadIntervalPerPeer*a.outageFactor(now))
	case a.dead:
		d = a.deadInterval(now)
	case a.test.running:
		return burstGap
	case a.watched():
		d = pe.watchedInterval()
	case a == pe.path && pe.isActive(now):
		d = pe.prober.pathInterval() / activeFactor
	case a.samples < initialSamples && !onlyAddress:
		return initialInterval
	case a.samples == initialSamples && !onlyAddress, a.samples == 1:
		// After a mass start all would stay synchronised, and most of the time no gateway would probe.
		return a.randomUpTo(a.extendIfIdle(pe.prober.pathInterval(), now))
	case a == pe.path || pe.path == nil || a.defect() != NoDefect:
		d = a.extendIfIdle(pe.prober.pathInterval(), now)
	default:
		d = a.extendIfIdle(min(backupFactor*pe.prober.pathInterval(), maxPathInterval), now)
	}
	return a.jittered(d)
}

// pathInterval is the pause between probes of a path in use.
func (p *Prober) pathInterval() time.Duration {
	return min(max(minPathInterval, time.Duration(p.gateways())*pathIntervalPerPeer), maxPathInterval)
}

// deadInterval is the pause between probes of an address that does not answer
// though it did once.
func (a *address) deadInterval(now time.Time) time.Duration {
	silent := now.Sub(a.created)
	if !a.lastReply.IsZero() {
		silent = now.Sub(a.lastReply)
	}
	limit := max(minPathInterval, time.Duration(a.peer.prober.gateways())*deadIntervalPerPeer)
	if a.peer.meteredIdle(now) {
		limit = max(limit, maxPathInterval)
	}
	if silent >= longOutage {
		limit *= longOutageFactor
		return limit
	}
	return min(max(minPathInterval, silent/deadSilenceDivisor), limit)
}

// lostFor is by how much the pause is longer for an address that answered once.
func (a *address) outageFactor(now time.Time) time.Duration {
	if now.Sub(a.lastReply) >= longOutage {
		return longOutageFactor
	}
	return 1
}

// spread varies d by up to a tenth downwards, the same in every run.
func (a *address) jittered(d time.Duration) time.Duration { return d - a.randomUpTo(d/10) }

// part is a part of d, another one each time, the same in every run.
func (a *address) randomUpTo(d time.Duration) time.Duration {
	a.jitterState = a.jitterState*6364136223846793005 + 1442695040888963407 // MMIX, Knuth
	part, _ := bits.Mul64(a.jitterState>>40<<40, uint64(d))                 //nolint:gosec // a pause
	return time.Duration(part)                                              //nolint:gosec // less than d
}

// countMisses counts the replies that are missing and acts on them.
func (pe *peer) countMisses(now time.Time, pause time.Duration) (misses uint64) {
	for _, a := range pe.addresses {
		if a.inFlight == nil || a.burstLeft > 0 || now.Sub(a.inFlight.sent) < a.replyTimeout() {
			continue
		}
		a.inFlight = nil
		if a.suspectSince.IsZero() {
			misses++
			a.suspectSince = now
			a.burstLeft = burstProbes
			a.due = now
		} else {
			misses += burstProbes
			a.dead = true
			if pe.idleInLargeMesh(now) && now.Before(pe.prober.sweep.notBefore) { // its probes were lost before the partition healed
				a.repeatUntil = now.Add(repeatFor)
			}
			a.due = now.Add(a.repeatOr(pe.interval(a, now), now))
		}
		if a == pe.path {
			pe.probeAlternatives(a, now, pause)
		}
	}
	if misses > 0 {
		pe.pruneAddresses()
	}
	return misses
}

// alarm looks for another path when the current one misses a reply: among validated addresses at the
// first miss, among all others once the path is dead.
func (pe *peer) probeAlternatives(path *address, now time.Time, pause time.Duration) {
	for _, a := range pe.addresses {
		switch {
		case a == path || a.burstLeft > 0:
		case !path.dead && a.validated, path.dead && !a.validated && now.Sub(a.lastTry) >= pause:
			a.due = earliest(a.due, now)
		}
	}
}
