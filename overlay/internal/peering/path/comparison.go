package path

import (
	"cmp"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
)

// A path that carries traffic is compared with its alternatives if the path loses probes, or if a relay might be
// much faster. All paths get the same number of probes at the same times. A cause that affects all paths alike,
// such as a congested uplink at either end or WAN emulation, therefore does not change the selection.
//
// Bit errors destroy long packets more often than short probes. If the probes that confirm the path MTU show such
// loss, the comparison uses long probes.

const (
	// activeFor is how long after Prober.Active a path is probed activeFactor times as often.
	activeFor    = 15 * time.Second
	activeFactor = 5
	// loadedRate is the traffic, in bytes a second, above which latency may be queueing delay.
	loadedRate = 16 << 10

	// A comparison waits comparisonMargin for relays, sends comparisonProbes on each path, comparisonGap
	// apart, and waits comparisonMargin for the last replies.
	comparisonProbes = 80
	comparisonGap    = 150 * time.Millisecond
	comparisonMargin = 2 * time.Second
	// maxComparisons is the number of comparisons that may run at a time.
	maxComparisons = 4
	// lightRate is the traffic, in bytes a second, below which a comparison would send more than the hosts do. Many peers
	// may see the same short loss, and would then all probe one gateway. A path with light traffic is therefore compared
	// only after it has seemed bad for lightPatience, and with lightGap between the probes. Only a path with a defect
	// gets the repetitions, which therefore keep comparisonGap.
	lightRate     = 2 << 10
	lightPatience = 15 * time.Second
	lightGap      = 450 * time.Millisecond
	// longProbeSize fits into IPv6's minimum MTU, also through a relay.
	longProbeSize = 1024

	// lossTrigger is the smoothed round-trip loss that starts a comparison. Two recently lost probes reach this
	// value.
	lossTrigger = 0.1
	// lossSigmas is the number of standard deviations by which a lossy path has lost more probes than another path,
	// which takes at least 9 of 80 probes. The path is good again when it loses at most lossSlack more probes than
	// any other path.
	lossSigmas = 3
	lossSlack  = 2

	// slowMargin defines a slow path, whose RTT is at least twice the RTT of another path plus slowMargin. The path
	// is good again below 1.5 times the other RTT plus half the margin.
	slowMargin = 50 * time.Millisecond

	// minComparisonInterval is the minimum interval between comparisons, and the first hold-down of a defect that a
	// comparison finds. While nothing changes, the interval grows up to lossComparisonInterval, or up to
	// latencyComparisonInterval if there is no loss.
	minComparisonInterval     = 30 * time.Second
	lossComparisonInterval    = 5 * time.Minute
	latencyComparisonInterval = 30 * time.Minute
	// idleDefectFor is how long after the last traffic a lossy or slow path is still avoided.
	idleDefectFor = 10 * time.Minute
)

// comparison is the state of the comparisons of one peer. Prober.mu guards all fields.
type comparison struct {
	running   bool
	due       time.Time     // time of the next step or the next comparison; zero if nothing is scheduled
	round     int           // probes sent to each address so far
	probeSize int           // in bytes
	gap       time.Duration // between two probes to an address
	series    []probeSeries

	badSince time.Time // since when the selected path has seemed worth a comparison; zero if it does not

	ended     time.Time     // when the last comparison ended
	loss      float64       // loss of the selected path at that time
	longLoss  float64       // loss of long probes on the selected path at that time
	rtt       time.Duration // RTT of the selected path at that time
	notBefore time.Time     // earliest time at which traffic starts another comparison
}

// probeSeries records which probes of a comparison one address has answered.
type probeSeries struct {
	to       *address
	answered [comparisonProbes]bool
	lost     int // set by countLost
}

// countLost sets lost, and reports whether a single outage explains the loss. An outage is no defect: failure
// detection handles outages, and the path should be used again as soon as it answers.
func (t *probeSeries) countLost() (outage bool) {
	run := 0
	longest := 0
	for _, answered := range t.answered {
		if answered {
			run = 0
			continue
		}
		t.lost++
		run++
		longest = max(longest, run)
	}
	lostOutsideRun := t.lost - longest
	// A run longer than a burst would make the path dead. Fewer than lossSigmas² other losses never make a path lossy.
	return longest > burstProbes && lostOutsideRun < lossSigmas*lossSigmas
}

// Active reports that hosts exchange rate bytes a second with a peer. Handshakes and keepalives do not
// count, so that an idle path is never compared.
func (p *Prober) Active(id trust.GatewayID, rate float64) {
	p.withLivePath(id, func(a *address, now time.Time) {
		pe := a.peer
		tooLittleForMetered := pe.metered() && rate < meteredActiveRate
		tooLittleForLeaf := pe.withLeaf() && rate < leafActiveRate
		if tooLittleForMetered || tooLittleForLeaf {
			return
		}
		// A single datagram, such as a DNS query, is no reason for dozens of probes.
		isolated := rate < lightRate && !pe.isActive(now) && now.Sub(pe.lastTraffic) >= activeFor
		pe.lastTraffic = now
		if isolated {
			return
		}
		if !pe.isActive(now) {
			pe.comparison.badSince = time.Time{}
		}
		pe.lastActive = now
		if rate >= lightRate {
			pe.lastHeavy = now
		}
		p.lastActive = now
		if rate >= loadedRate {
			pe.lastLoaded = now
		}
		if a.burstLeft == 0 {
			a.due = earliest(a.due, a.lastReply.Add(a.stretched(p.pathInterval()/activeFactor)))
		}
		pe.considerComparison(now)
	})
}

// considerComparison starts a comparison if the selected path seems bad, and the traffic justifies the probes.
func (pe *peer) considerComparison(now time.Time) {
	c := &pe.comparison
	if !pe.worthComparing(now) {
		c.badSince = time.Time{}
		return
	}
	c.badSince = earliestSet(c.badSince, now)
	patient := pe.isLight(now) && now.Sub(c.badSince) < lightPatience
	if patient || !pe.prober.mayCompare() {
		return
	}
	pe.beginComparison(now)
	if pe.isLight(now) {
		c.gap = lightGap
	}
}

// mayCompare reports whether another comparison may begin. Congestion at this gateway affects all paths alike.
func (p *Prober) mayCompare() bool {
	p.comparing = slices.DeleteFunc(p.comparing, func(pe *peer) bool { return pe.removed || !pe.comparison.running })
	return len(p.comparing) < maxComparisons && p.slack == 0
}

// isLight reports whether the recent traffic was below lightRate.
func (pe *peer) isLight(now time.Time) bool { return now.Sub(pe.lastHeavy) >= activeFor }

// isActive reports whether hosts have recently exchanged traffic with the peer.
func (pe *peer) isActive(now time.Time) bool { return now.Sub(pe.lastActive) < activeFor }

// isLoaded reports whether the recent traffic was high enough to cause queueing delay.
func (pe *peer) isLoaded(now time.Time) bool { return now.Sub(pe.lastLoaded) < activeFor }

// worthComparing reports whether the selected path seems lossy or slow, and an alternative might be better. Loss or
// latency that the last comparison has already seen counts again only if it has grown, or if that result is old.
func (pe *peer) worthComparing(now time.Time) bool {
	c := &pe.comparison
	a := pe.path
	if c.running || now.Before(c.notBefore) || a.via.IsTLS() || a.defect() == Blocked {
		return false
	}
	since := now.Sub(c.ended)
	rtt := min(a.rtt, a.recent.latest) // One fast reply shows that the path is not slow, and that a queue has drained.
	if pe.isLoaded(now) {              // The smoothed RTT then includes queueing delay, which the traffic itself causes.
		rtt = a.minRTT
	}
	lossResultOld := since >= lossComparisonInterval
	shortLossy := a.loss >= c.loss+lossTrigger || (a.loss >= lossTrigger && lossResultOld)
	longLossy := a.losesLong() && (a.longLoss >= c.longLoss+lossTrigger || lossResultOld)
	lossy := shortLossy || longLossy
	rttRose := 2*rtt > 3*c.rtt // by more than half
	slow := a.relay == nil && rtt > slowMargin && (rttRose || since >= latencyComparisonInterval)
	if !lossy && !slow {
		return false
	}
	relays := slices.DeleteFunc(pe.prober.relaysTo(pe), func(r *peer) bool { return r.traits.Metered })
	if lossy {
		hasBackup := slices.ContainsFunc(pe.addresses, func(b *address) bool { return b != a && b.alive() })
		return len(relays) > 0 || hasBackup
	}
	// A relayed path takes at least the RTT to the nearest relay, so the path can count as slow only above this bound.
	return len(relays) > 0 && rtt >= 2*relays[0].leg().minRTT+slowMargin
}

// losesLong reports whether an address loses more long probes than short probes.
func (a *address) losesLong() bool { return a.longLoss >= a.loss+lossTrigger }

// comparisonSize returns the probe size for a comparison. The probes are long if the selected path loses long
// probes, or if another path is avoided for that reason.
func (pe *peer) comparisonSize() (size int) {
	size = probeSize
	for _, a := range pe.addresses {
		pathLosesLong := a == pe.path && a.losesLong()
		avoidedForLongLoss := a.localDefect == Lossy && a.longLoss > 0
		if pathLosesLong || avoidedForLongLoss {
			size = min(longProbeSize, cmp.Or(a.mtu, longProbeSize))
		}
	}
	return size
}

// beginComparison starts a comparison. The first probes wait for comparisonMargin, so that relayed paths can be found.
func (pe *peer) beginComparison(now time.Time) {
	pe.prober.counters.Comparisons++
	pe.prober.comparing = append(pe.prober.comparing, pe)
	c := &pe.comparison
	c.running = true
	c.round = 0
	c.gap = comparisonGap
	c.probeSize = pe.comparisonSize()
	c.due = now.Add(comparisonMargin)
}

// comparisonStep advances the comparison if it is due, and returns the probes to send.
func (pe *peer) comparisonStep(now time.Time) (probes []*pendingProbe) {
	c := &pe.comparison
	switch {
	case c.due.IsZero() || c.due.After(now):
		return nil
	case pe.path == nil, !c.running && now.Sub(pe.lastActive) >= idleDefectFor:
		// The peer has no path, or has had no traffic for idleDefectFor, so the results of comparisons are forgotten.
		for _, a := range pe.addresses {
			if a.localDefect == Slow || a.localDefect == Lossy {
				a.clearDefect(now)
			}
		}
		*c = comparison{}
		return nil
	case !c.running && !pe.prober.mayCompare():
		c.due = now.Add(comparisonMargin)
		return nil
	case !c.running: // concludeComparison has scheduled this comparison, because a path is slow or lossy.
		pe.beginComparison(now)
		return nil
	case c.round == comparisonProbes:
		pe.concludeComparison(now)
		return nil
	case c.round == 0:
		c.series = pe.newProbeSeries(now)
	}
	if !pe.prober.cfg.Control.Allow(budget.Background, len(c.series)*(c.probeSize+headerSize)) {
		c.due = pe.prober.nextBatch(now)
		return nil
	}
	c.round++
	if c.round < comparisonProbes {
		c.due = now.Add(c.gap)
	} else {
		c.due = now.Add(comparisonMargin + pe.prober.slack)
	}
	for i := range c.series {
		t := &c.series[i]
		probes = append(probes, &pendingProbe{
			peer:     pe,
			to:       t.to,
			size:     c.probeSize,
			purpose:  comparisonProbe,
			answered: &t.answered[c.round-1],
		})
	}
	return probes
}

// newProbeSeries returns an empty series for each address to compare: all UDP paths that answered recently, and the
// best relayed paths. TLS paths are left out, because TCP hides their loss.
func (pe *peer) newProbeSeries(now time.Time) (out []probeSeries) {
	relayed := 0
	for _, a := range slices.SortedStableFunc(slices.Values(pe.addresses), (*address).compare) {
		longDead := a.dead && now.Sub(a.lastReply) > minComparisonInterval
		silent := !a.validated || longDead
		meteredBackup := a.throughMetered() && a != pe.path
		if silent || a.via.IsTLS() || a.defect() == Blocked || meteredBackup {
			continue
		}
		if a.relay != nil && a != pe.path && a.localDefect == NoDefect {
			relayed++
			if relayed > relaysWanted {
				continue
			}
		}
		if !pe.isLoaded(now) {
			a.minRTT = 0 // The underlay route may have become longer.
		}
		out = append(out, probeSeries{to: a})
	}
	return out
}

// concludeComparison sets and clears defects according to the results, and selects the path again. While a path is
// slow or lossy, another comparison is scheduled.
func (pe *peer) concludeComparison(now time.Time) {
	c := &pe.comparison
	// Only the addresses that still exist, are not blocked and had no outage are compared.
	var series []probeSeries
	for _, t := range c.series {
		outage := t.countLost()
		if !outage && !t.to.removed && t.to.localDefect != Blocked {
			series = append(series, t)
		}
	}
	long := c.probeSize > probeSize
	*c = comparison{ended: now, notBefore: now.Add(minComparisonInterval), rtt: pe.path.rtt, loss: pe.path.loss}
	// The measured loss replaces the smoothed loss of each address.
	for _, t := range series {
		t.to.loss = float64(t.lost) / comparisonProbes
		if t.to == pe.path {
			c.loss = t.to.loss
		}
		t.to.longLoss = 0
		if long {
			t.to.longLoss = t.to.loss
		}
	}
	c.longLoss = pe.path.longLoss
	if lossFollowsTraffic(series) { // Moving the traffic would only move the loss, so no path keeps its defect.
		c.notBefore = now.Add(latencyComparisonInterval)
		for _, t := range series {
			if t.to.localDefect != NoDefect {
				t.to.clearDefect(now)
			}
		}
		return
	}
	for _, t := range series {
		a := t.to
		found, good := t.evaluate(series)
		switch {
		case a.localDefect == NoDefect && found != NoDefect:
			a.setDefect(found, minComparisonInterval, now)
		case a.localDefect != NoDefect && good && !now.Before(a.holdDownUntil):
			a.clearDefect(now)
		}
	}
	pe.selectPath(now)
	pe.pruneAddresses()
	pe.scheduleNextComparison(now)
}

// scheduleNextComparison schedules a comparison for the paths that are slow or lossy. The pause grows with the age of a
// defect, and lasts at least until the end of the defect's hold-down.
func (pe *peer) scheduleNextComparison(now time.Time) {
	c := &pe.comparison
	for _, a := range pe.addresses {
		if a.localDefect == Slow || a.localDefect == Lossy {
			pause := min(max(minComparisonInterval, now.Sub(a.defectChanged)/4), lossComparisonInterval)
			c.due = earliestSet(c.due, now.Add(max(pause, a.holdDownUntil.Sub(now))))
		}
	}
}

// evaluate returns the defect that a comparison shows, and whether the path is nearly as good as every other path.
func (t probeSeries) evaluate(all []probeSeries) (found Defect, good bool) {
	good = true
	for _, other := range all {
		if t.muchLossier(other) {
			return Lossy, false
		}
		good = good && t.lost <= other.lost+lossSlack
		// Latency is compared only with a path of a worse kind that has about as little loss, and a known RTT.
		if other.to.kind() <= t.to.kind() || other.lost > t.lost+lossSlack || other.to.minRTT == 0 {
			continue
		}
		// A path is slow at twice the other RTT plus slowMargin, and good below 1.5 times the other RTT plus half the margin.
		if t.to.minRTT >= 2*other.to.minRTT+slowMargin {
			found = Slow
		}
		good = good && 2*t.to.minRTT < 3*other.to.minRTT+slowMargin
	}
	return found, good
}

// muchLossier reports whether t has lost more than twice as many probes as other, and more than chance explains.
func (t probeSeries) muchLossier(other probeSeries) bool {
	more := t.lost - other.lost
	// With equal loss rates, the standard deviation of the difference is the square root of the sum. Both sides are squared.
	return more > other.lost && more*more >= lossSigmas*lossSigmas*(t.lost+other.lost)
}

// lossFollowsTraffic reports whether the selected path is much lossier than a path that is avoided for its loss. In
// that case the traffic itself causes the loss, at a bottleneck that queues each flow separately.
func lossFollowsTraffic(all []probeSeries) bool {
	for _, t := range all {
		if t.to == t.to.peer.path && t.to.defect() == NoDefect {
			return slices.ContainsFunc(all, func(avoided probeSeries) bool {
				return avoided.to.defect() == Lossy && t.muchLossier(avoided)
			})
		}
	}
	return false
}
