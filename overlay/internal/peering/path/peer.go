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
	id        trust.GatewayID
	addresses []*address
	path      *address // validated; nil before the first reply
	removed   bool
	relayed   bool // other peers were probed through it
	near      bool // it was reached without a relay when that was looked at last
	said      published
	away      time.Time // since when it does not answer, if it does not
	heard     time.Time // when OnProbe last made it due
	heardBoot bool      // then for another boot ID

	watch   watch
	mayRest bool
	guarded bool      // see Prober.WatchWhileBusy
	wary    bool      // see Prober.SetBackupUplink
	used    time.Time // the last reported packet to it
	// uses counts the reported packets, and confirmed those before the last answered probe of the path.
	uses, confirmed uint64

	wakes  time.Time // when it wants attention; its key in Prober.table
	slot   int       // in Prober.table
	prober *Prober

	boot     trust.BootID
	former   trust.BootID // the start before boot
	bootSent time.Time    // when the probe was sent whose answer told boot
	starts   bucket       // that were followed at once

	mtu   mtuSearch
	long  uint32 // packets at the last look
	seeks seeks

	traits    Traits
	rule      Rule
	forbidden []Candidate // named, but the rule forbids direct paths

	active, loaded time.Time // see Prober.Active
	comparison     comparison
}

// published is what OnChange was last told.
type published struct {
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
	peer   *peer
	via    via.Path
	source Source
	relay  *peer // through which it leads; nil: none
	named  bool  // by the last SetPeer
	gone   bool  // no longer in peer.addresses

	due       time.Time // of the next probe
	slot      int       // in Prober.waiters
	postponed bool      // due is later than usual, see metered.go

	// While not validated.
	tries   int
	lastTry time.Time
	born    time.Time // when it became known
	owed    bool      // its peer was heard: the next try does not wait for its turn

	// Once validated.
	proven   bool
	last     time.Time // last reply
	kept     time.Time // when something was sent there last
	rtt      time.Duration
	jitter   time.Duration // mean deviation from rtt
	least    time.Duration // lowest RTT; 0: unknown
	samples  int           // round trips of ordinary probes
	longLoss float64       // smoothed loss of long probes that fit the path MTU
	loss     float64
	suspect  time.Time // of the first miss after the last reply; zero: none is missing
	burst    int       // probes that a suspect address is still to be sent
	dead     bool
	hurried  time.Time // until then the pause is recallPause, if it is silent
	waiting  *attempt  // the latest probe whose answer is awaited; never of a dead address
	observed netip.AddrPort
	noNAT    bool // see Config.Untranslated
	mtu      int
	dice     uint64 // spreads the probes of many addresses over time

	defects
	test framedTest
}

// setCandidates replaces what is named and keeps what answers.
func (pe *peer) setCandidates(named []Candidate, now time.Time) {
	if pe.rule.Use == UseRelay {
		pe.forbidden, named = named, nil
	}
	for _, a := range pe.addresses {
		a.named = a.sought()
	}
	for _, c := range named {
		if a := pe.find(c.Via); a != nil {
			pe.prober.waiters.remove(a) // its turn depends on the source
			a.named = true
			a.source = c.Source
			continue
		}
		pe.addresses = append(pe.addresses, &address{
			peer: pe, via: c.Via, source: c.Source, named: true, due: now, born: now,
			owed: c.Source == Proven, // of the previous run: a restarted gateway notifies all peers at once
			dice: binary.BigEndian.Uint64(pe.id[:8]) ^ uint64(c.Via.Name().Port()) ^ pe.prober.cfg.Seed,
		})
	}
	pe.tidy()
}

func (pe *peer) find(way via.Path) *address {
	for _, a := range pe.addresses {
		if a.via == way {
			return a
		}
	}
	return nil
}

// tidy forgets addresses that are not named, unless they answer or are the path, and relayed paths
// that are no longer needed.
func (pe *peer) tidy() {
	pe.forget(func(a *address) bool {
		closed := a.dead && a.source == Probed && a.remote != NoDefect // the peer's second port
		return closed || !a.named && !a.alive() || pe.settled() && a.kind() > pe.path.kind()
	})
}

// forget gives up some addresses, but never the path.
func (pe *peer) forget(which func(*address) bool) {
	pe.addresses = slices.DeleteFunc(pe.addresses, func(a *address) bool {
		a.gone = a != pe.path && which(a)
		if a.gone {
			pe.prober.waiters.remove(a)
		}
		return a.gone
	})
}

// alive reports whether replies come.
func (a *address) alive() bool { return a.proven && !a.dead }

// urgent reports whether a is a path whose death is to be noticed at once.
func (a *address) urgent() bool { return a == a.peer.path && a.peer.watch.urgent() }

// replyTimeout is how long a reply may take before it counts as missing. A watched path is suspected
// sooner, since that costs only a burst.
func (a *address) replyTimeout() time.Duration {
	least, expected := missAfter, 2*a.rtt+4*a.jitter
	switch {
	case a.urgent() && a.suspect.IsZero():
		least, expected = watchedMissAfter, a.rtt+3*a.jitter
	case a.urgent():
		least, expected = watchedMissAfter, a.rtt+a.rtt/4+4*a.jitter
	}
	most := min(max(missAfter, 2*a.rtt), challengeLife)
	return min(max(least, expected), most)
}

// gap is the pause between the probes of a burst.
func (a *address) gap() time.Duration {
	if a.urgent() {
		return watchedGap
	}
	return burstGap
}

// attention is the time of the next event of an address.
func (a *address) attention() time.Time {
	if a.waiting != nil && a.burst == 0 {
		return a.waiting.sent.Add(a.replyTimeout())
	}
	return earliest(a.due, a.keepaliveDue())
}

// probeDue reports whether it is time to probe a validated address.
func (a *address) probeDue(now time.Time) bool {
	return a.proven && (a.waiting == nil || a.burst > 0) && !a.due.After(now)
}

// probed records a probe to a validated address.
func (a *address) probed(at *attempt) {
	if a.dead {
		a.due = at.sent.Add(a.recall(a.postpone(a.peer.interval(a, at.sent), at.sent), at.sent))
		return
	}
	a.waiting = at
	if a.burst > 0 {
		a.burst--
		a.due = at.sent.Add(a.gap())
	}
}

// known reports whether the peer was at an unproven address in the run before.
func (a *address) known() bool { return a.source == Proven }

// tried notes a probe to an unproven address and plans the next.
func (a *address) tried(now time.Time, b *Budget) {
	a.lastTry, a.owed = now, false
	pause := b.pause(a.tries)
	switch {
	case a.tries < len(b.Gaps):
	case a.dispensable(now):
		pause = a.postpone(min(pause, pathMost), now)
	case a.peer.direct() && !a.peer.path.sought() && a.rested(pathMost, now) > pathMost:
		pause = max(pause, a.spread(a.peer.restInterval())) // a better path is not urgent
	case a.known():
		pause = a.recall(a.spread(knownFactor*a.deadInterval(now)), now)
	}
	a.tries++
	a.due = now.Add(pause)
}

// recall is the pause after a probe to an address that is silent.
func (a *address) recall(pause time.Duration, now time.Time) time.Duration {
	if now.Before(a.hurried) {
		return recallPause
	}
	return pause
}

// hurry schedules a peer that probably answers: its current and former addresses are probed four
// times, to survive packet loss.
func (pe *peer) hurry(at time.Time, pause time.Duration) {
	for _, a := range pe.addresses {
		a.hurried = at.Add(hurryFor)
	}
	pe.kick(at, pause)
}

// retry restarts the tries at the addresses of a peer that has never answered, because it knows this
// gateway now and earlier probes may have come too early. The next one comes after pause, ahead of the
// other peers that never answered, most of which may not know this gateway yet.
func (pe *peer) retry(now time.Time, pause time.Duration) {
	for _, a := range pe.addresses {
		at := a.lastTry.Add(pause)
		if at.Before(now) {
			at = now
		}
		if !a.proven && !a.known() {
			a.due, a.tries, a.owed = earliest(a.due, at), 0, true
		}
	}
}

// kick schedules the current and former addresses of a peer, and others if pause has passed since
// their last try. A burst keeps its rate: it must outlast a short outage.
func (pe *peer) kick(at time.Time, pause time.Duration) {
	for _, a := range pe.addresses {
		wait := pause
		if a.known() {
			wait = min(pause, recallPause)
		}
		if a.burst == 0 && (a.proven || at.Sub(a.lastTry) >= wait) {
			a.due = earliest(a.due, at)
		}
	}
}

// restarted schedules a peer that seems to have restarted. A probe in flight went to its previous run.
func (pe *peer) restarted(now time.Time, pause time.Duration) {
	for _, a := range pe.addresses {
		if a.burst == 0 {
			a.waiting = nil
		}
	}
	pe.kick(now, pause)
}

// learnBoot notes the start that a reply told, and reports whether it is
// another one. The reply to an older probe does not bring back an older start.
func (pe *peer) learnBoot(boot trust.BootID, sent time.Time) bool {
	if sent.Before(pe.bootSent) {
		return false
	}
	pe.bootSent = sent
	changed := boot != pe.boot
	// Two machines with one identity answer alternately, each to the probe that the other's reply
	// caused.
	if changed && pe.boot != (trust.BootID{}) && pe.starts.wait(sent, startRate, startBurst) == 0 {
		pe.starts.take()
		pe.dropPreviousBoot(sent)
	}
	if changed {
		if boot == pe.former {
			pe.watch.twins(sent)
		} else {
			pe.watch.restarted(sent)
		}
		pe.boot, pe.former = boot, pe.boot
	}
	return changed
}

// dropPreviousBoot gives up the addresses of the peer's previous run: a restarted program may have
// another port, and its new address would wait until the old one is dead. An address that the new run
// has too answers the probe that is due now.
func (pe *peer) dropPreviousBoot(now time.Time) {
	for _, a := range pe.addresses {
		if a.alive() {
			a.dead, a.waiting, a.burst, a.due = true, nil, 0, now
		}
	}
}

// answered notes a reply.
func (pe *peer) answered(at *attempt, now time.Time) {
	a := at.at
	if !a.proven {
		a.proven, a.samples, a.loss, a.tries, a.owed = true, 0, 0, 0, false
		if pe.filtered() {
			a.beginTest(now)
		}
	}
	a.measured(now.Sub(at.sent), at.size)
	a.loss -= a.loss / 16
	revived := a.dead
	a.postponed = false
	a.dead, a.suspect, a.burst, a.last = false, time.Time{}, 0, now
	if at.size > probeSize {
		a.longLoss -= a.longLoss / 16
		pe.mtu.answered(at, now)
	} else {
		if a == pe.path {
			pe.confirmed = max(pe.confirmed, at.uses)
			pe.noteUse(now)
		}
		pe.measure(now)
		a.plainAnswered(now)
	}
	if a.waiting == nil && pe.heard.After(at.sent) {
		return // what is to be asked now is not answered: see restarted
	}
	if at.size == probeSize || revived {
		a.waiting = nil
		a.due = at.sent.Add(pe.interval(a, now))
	}
}

// measured notes a round-trip time, smoothed as in RFC 6298, section 2.
func (a *address) measured(rtt time.Duration, size int) {
	if size > probeSize && a.samples > 0 {
		return
	}
	a.noteLeast(rtt)
	if a.samples++; a.samples == 1 {
		a.rtt, a.jitter = rtt, rtt/4
	} else {
		a.jitter += ((rtt - a.rtt).Abs() - a.jitter) / 4
		a.rtt += (rtt - a.rtt) / 8
	}
}

func (a *address) noteLeast(rtt time.Duration) {
	if a.least == 0 || rtt < a.least {
		a.least = rtt
	}
}

// interval is the time between two probes of a validated address.
func (pe *peer) interval(a *address, now time.Time) time.Duration {
	var d time.Duration
	alone := len(pe.addresses) == 1 && pe.sleeps(now) // there is nothing to compare
	switch {
	case a.dead && pe.sleeps(now):
		// Random, or after a partition no gateway would probe for minutes.
		return pathLeast + a.part(2*time.Duration(pe.prober.gateways())*deadShare*a.lostFor(now))
	case a.dead:
		d = a.deadInterval(now)
	case a.test.open:
		return burstGap
	case a.urgent():
		d = pe.watchedInterval()
	case a == pe.path && pe.isActive(now):
		d = pe.prober.pathInterval() / activeFactor
	case a.samples < learnSamples && !alone:
		return learnInterval
	case a.samples == learnSamples && !alone, a.samples == 1:
		// After a mass start all would stay synchronised, and most of the time no gateway would probe.
		return a.part(a.rested(pe.prober.pathInterval(), now))
	case a == pe.path || pe.path == nil || a.defect() != NoDefect:
		d = a.rested(pe.prober.pathInterval(), now)
	default:
		d = a.rested(min(spareFactor*pe.prober.pathInterval(), pathMost), now)
	}
	return a.spread(d)
}

// pathInterval is the pause between probes of a path in use.
func (p *Prober) pathInterval() time.Duration {
	return min(max(pathLeast, time.Duration(p.gateways())*pathShare), pathMost)
}

// deadInterval is the pause between probes of an address that does not answer
// though it did once.
func (a *address) deadInterval(now time.Time) time.Duration {
	silent := now.Sub(a.born)
	if !a.last.IsZero() {
		silent = now.Sub(a.last)
	}
	most := max(pathLeast, time.Duration(a.peer.prober.gateways())*deadShare)
	if a.peer.meteredIdle(now) {
		most = max(most, pathMost)
	}
	if silent >= lostAfter {
		most *= lostFactor
		return most
	}
	return min(max(pathLeast, silent/deadPart), most)
}

// lostFor is by how much the pause is longer for an address that answered once.
func (a *address) lostFor(now time.Time) time.Duration {
	if now.Sub(a.last) >= lostAfter {
		return lostFactor
	}
	return 1
}

// spread varies d by up to a tenth downwards, the same in every run.
func (a *address) spread(d time.Duration) time.Duration { return d - a.part(d/10) }

// part is a part of d, another one each time, the same in every run.
func (a *address) part(d time.Duration) time.Duration {
	a.dice = a.dice*6364136223846793005 + 1442695040888963407 // MMIX, Knuth
	part, _ := bits.Mul64(a.dice>>40<<40, uint64(d))          //nolint:gosec // a pause
	return time.Duration(part)                                //nolint:gosec // less than d
}

// countMisses counts the replies that are missing and acts on them.
func (pe *peer) countMisses(now time.Time, pause time.Duration) (misses uint64) {
	for _, a := range pe.addresses {
		if a.waiting == nil || a.burst > 0 || now.Sub(a.waiting.sent) < a.replyTimeout() {
			continue
		}
		a.waiting = nil
		if a.suspect.IsZero() {
			misses++
			a.suspect, a.burst, a.due = now, burstProbes, now
		} else {
			misses += burstProbes
			a.dead = true
			if pe.sleeps(now) && now.Before(pe.prober.sweep.free) { // its probes were lost before the partition healed
				a.hurried = now.Add(hurryFor)
			}
			a.due = now.Add(a.recall(pe.interval(a, now), now))
		}
		if a == pe.path {
			pe.alarm(a, now, pause)
		}
	}
	if misses > 0 {
		pe.tidy()
	}
	return misses
}

// alarm looks for another path when the current one misses a reply: among validated addresses at the
// first miss, among all others once the path is dead.
func (pe *peer) alarm(path *address, now time.Time, pause time.Duration) {
	for _, a := range pe.addresses {
		switch {
		case a == path || a.burst > 0:
		case !path.dead && a.proven, path.dead && !a.proven && now.Sub(a.lastTry) >= pause:
			a.due = earliest(a.due, now)
		}
	}
}
