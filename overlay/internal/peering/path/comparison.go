package path

import (
	"cmp"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// A path that carries traffic and loses probes, or that a relay might beat by far, is compared with its
// alternatives: all are sent the same number of probes at the same moments. What affects all of them
// alike, such as a congested uplink at either end or WAN emulation, therefore moves nothing.
//
// Bit errors cost long packets more often than short probes. The probes that confirm the path MTU show that,
// and the comparison then uses long probes.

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
	// longProbeSize fits into IPv6's minimum MTU, also through a relay.
	longProbeSize = 1024

	// lossTrigger is the smoothed round-trip loss that starts a comparison: two recent probes.
	lossTrigger = 0.1
	// lossSigmas is by how many standard deviations a lossy path has lost more probes than another one: at
	// least 9 of 80. It is good again when it has lost at most lossSlack more.
	lossSigmas = 3
	lossSlack  = 2

	// A slow path has twice the RTT of another one, and slowMargin more. It is good again below one and a
	// half times, and half the margin.
	slowMargin = 50 * time.Millisecond

	// comparisonPause is the least pause between comparisons, and the first hold-down of their result. While
	// nothing changes the pause grows, up to lossPause, or latencyPause if there is no loss.
	comparisonPause = 30 * time.Second
	lossPause       = 5 * time.Minute
	latencyPause    = 30 * time.Minute
	// idleDefectFor is how long after the last traffic a lossy or slow path is still avoided.
	idleDefectFor = 10 * time.Minute
)

// comparison is the state of the comparisons of one peer. Guarded by Prober.mu.
type comparison struct {
	running bool
	due     time.Time // of the next step, or of the next comparison; zero: none is planned
	round   int
	size    int // of its probes
	tallies []tally

	ended    time.Time // the last one, and what the path in use had then
	loss     float64
	longLoss float64
	rtt      time.Duration
	quiet    time.Time // none begins before
}

// tally has the probes of a comparison to one address.
type tally struct {
	at       *address
	answered [comparisonProbes]bool
	lost     int // set by count
}

// count sets lost, and reports whether one outage explains the loss. Failure detection deals with outages, and
// the path is to be used again as soon as it answers.
func (t *tally) count() (outage bool) {
	run, longest := 0, 0
	for _, answered := range t.answered {
		if answered {
			run = 0
			continue
		}
		t.lost, run = t.lost+1, run+1
		longest = max(longest, run)
	}
	return longest > burstProbes && t.lost-longest < lossSigmas*lossSigmas
}

// Active reports that hosts exchange rate bytes a second with a peer. Handshakes and keepalives do not
// count, so that an idle path is never compared.
func (p *Prober) Active(id trust.GatewayID, rate float64) {
	p.withLivePath(id, func(a *address, now time.Time) {
		pe := a.peer
		if pe.metered() && rate < meteredActiveRate {
			return
		}
		if pe.active = now; rate >= loadedRate {
			pe.loaded = now
		}
		if a.burst == 0 {
			a.due = earliest(a.due, a.last.Add(p.pathInterval()/activeFactor))
		}
		if pe.worthComparing(now) {
			pe.beginComparison(now)
		}
	})
}

func (pe *peer) isActive(now time.Time) bool { return now.Sub(pe.active) < activeFor }
func (pe *peer) isLoaded(now time.Time) bool { return now.Sub(pe.loaded) < activeFor }

func (pe *peer) worthComparing(now time.Time) bool {
	c, a := &pe.comparison, pe.path
	if c.running || now.Before(c.quiet) || a.via.IsTLS() || a.defect() == Blocked {
		return false
	}
	since, rtt := now.Sub(c.ended), a.rtt
	if pe.isLoaded(now) {
		rtt = a.least
	}
	lossy := a.loss >= c.loss+lossTrigger || a.loss >= lossTrigger && since >= lossPause ||
		a.losesLong() && (a.longLoss >= c.longLoss+lossTrigger || since >= lossPause)
	slow := a.relay == nil && rtt > slowMargin && (2*rtt > 3*c.rtt || since >= latencyPause)
	if !lossy && !slow {
		return false
	}
	relays := slices.DeleteFunc(pe.prober.relaysTo(pe), func(r *peer) bool { return r.traits.Metered })
	if lossy {
		return len(relays) > 0 || slices.ContainsFunc(pe.addresses, func(b *address) bool { return b != a && b.alive() })
	}
	return len(relays) > 0 && rtt >= 2*relays[0].leg().least+slowMargin
}

// losesLong reports whether an address loses more long probes than short ones.
func (a *address) losesLong() bool { return a.longLoss >= a.loss+lossTrigger }

// comparisonSize is long if the path in use loses long probes, or if another one is avoided for that.
func (pe *peer) comparisonSize() (size int) {
	size = probeSize
	for _, a := range pe.addresses {
		if a == pe.path && a.losesLong() || a.own == Lossy && a.longLoss > 0 {
			size = min(longProbeSize, cmp.Or(a.mtu, longProbeSize))
		}
	}
	return size
}

func (pe *peer) beginComparison(now time.Time) {
	pe.prober.counters.Comparisons++
	c := &pe.comparison
	c.running, c.round, c.size, c.due = true, 0, pe.comparisonSize(), now.Add(comparisonMargin)
}

// comparisonStep advances the comparison if it is due, and returns the probes to send.
func (pe *peer) comparisonStep(now time.Time) (probes []*attempt) {
	c := &pe.comparison
	switch {
	case c.due.IsZero() || c.due.After(now):
		return nil
	case pe.path == nil, !c.running && now.Sub(pe.active) >= idleDefectFor:
		for _, a := range pe.addresses {
			if a.own == Slow || a.own == Lossy {
				a.clear(now)
			}
		}
		*c = comparison{}
		return nil
	case !c.running:
		pe.beginComparison(now)
		return nil
	case c.round == comparisonProbes:
		pe.concludeComparison(now)
		return nil
	case c.round == 0:
		c.tallies = pe.comparable(now)
	}
	if c.round++; c.round < comparisonProbes {
		c.due = now.Add(comparisonGap)
	} else {
		c.due = now.Add(comparisonMargin)
	}
	for i := range c.tallies {
		t := &c.tallies[i]
		probes = append(probes, &attempt{peer: pe, at: t.at, size: c.size, purpose: sample, answered: &t.answered[c.round-1]})
	}
	return probes
}

// comparable returns the addresses to compare: all UDP paths that answered recently, and the best relayed
// ones. TCP would hide the loss of a path over TLS.
func (pe *peer) comparable(now time.Time) (out []tally) {
	relayed := 0
	for _, a := range slices.SortedStableFunc(slices.Values(pe.addresses), (*address).compare) {
		if !a.proven || a.dead && now.Sub(a.last) > comparisonPause || a.via.IsTLS() || a.defect() == Blocked || a.throughMetered() && a != pe.path {
			continue
		}
		if a.relay != nil && a != pe.path && a.own == NoDefect {
			if relayed++; relayed > relaysWanted {
				continue
			}
		}
		if !pe.isLoaded(now) {
			a.least = 0 // the route may have become longer
		}
		out = append(out, tally{at: a})
	}
	return out
}

func (pe *peer) concludeComparison(now time.Time) {
	c := &pe.comparison
	var tallies []tally
	for _, t := range c.tallies {
		if outage := t.count(); !outage && !t.at.gone && t.at.own != Blocked {
			tallies = append(tallies, t)
		}
	}
	long := c.size > probeSize
	*c = comparison{ended: now, quiet: now.Add(comparisonPause), rtt: pe.path.rtt, loss: pe.path.loss}
	for _, t := range tallies {
		if t.at.loss = float64(t.lost) / comparisonProbes; t.at == pe.path {
			c.loss = t.at.loss
		}
		if t.at.longLoss = 0; long {
			t.at.longLoss = t.at.loss
		}
	}
	c.longLoss = pe.path.longLoss
	if lossFollowsTraffic(tallies) {
		c.quiet = now.Add(latencyPause)
		for _, t := range tallies {
			if t.at.own != NoDefect {
				t.at.clear(now)
			}
		}
		return
	}
	for _, t := range tallies {
		a := t.at
		switch found, good := t.judge(tallies); {
		case a.own == NoDefect && found != NoDefect:
			a.mark(found, comparisonPause, now)
		case a.own != NoDefect && good && !now.Before(a.until):
			a.clear(now)
		}
	}
	pe.pick(now)
	pe.tidy()
	for _, a := range pe.addresses {
		if a.own == Slow || a.own == Lossy {
			pause := min(max(comparisonPause, now.Sub(a.changed)/4), lossPause)
			c.due = earliestSet(c.due, now.Add(max(pause, a.until.Sub(now))))
		}
	}
}

// judge returns the defect that a comparison shows, and whether the path is nearly as good as any other.
func (t tally) judge(all []tally) (found Defect, good bool) {
	good = true
	for _, other := range all {
		if t.muchLossier(other) {
			return Lossy, false
		}
		good = good && t.lost <= other.lost+lossSlack
		if other.at.kind() <= t.at.kind() || other.lost > t.lost+lossSlack || other.at.least == 0 {
			continue
		}
		if t.at.least >= 2*other.at.least+slowMargin {
			found = Slow
		}
		good = good && 2*t.at.least < 3*other.at.least+slowMargin
	}
	return found, good
}

// muchLossier reports whether t has lost at least twice as many probes, and more than chance explains.
func (t tally) muchLossier(other tally) bool {
	more := t.lost - other.lost
	return more > other.lost && more*more >= lossSigmas*lossSigmas*(t.lost+other.lost)
}

// lossFollowsTraffic reports whether the path in use is much lossier than one that was left for its loss.
// Then the traffic causes the loss, at a bottleneck that queues each flow separately.
func lossFollowsTraffic(all []tally) bool {
	for _, t := range all {
		if t.at == t.at.peer.path && t.at.defect() == NoDefect {
			return slices.ContainsFunc(all, func(left tally) bool { return left.at.defect() == Lossy && t.muchLossier(left) })
		}
	}
	return false
}
