package path

import (
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
)

// A late reply must not cause more probes (docs/decisions/0025-overload-slows-a-gateway-down.md). The Prober therefore
// reports its delays to Config.Control, adds the resulting slack to its timeouts, and asks for tokens for every probe
// that is not on a fixed schedule.

const (
	// probeCost is the size of a short probe on the wire, with the headers of IPv4 and UDP.
	probeCost  = probeSize + headerSize
	headerSize = 28
	// relaySearchCost stands for the first checks of a search. Each check takes its own tokens too.
	relaySearchCost = relaysWanted * probeCost

	// minStall is how late a round must be to extend the timeouts that have expired meanwhile, by at most maxStallGrace.
	minStall      = 50 * time.Millisecond
	maxStallGrace = time.Second
	// longStall is a stall after which the socket may hold a backlog of more than maxStallGrace.
	longStall = 3 * time.Second

	// spreadFactor and maxSpreadMargin extend the last timeout of a burst to a peer whose recent RTTs differ widely.
	spreadFactor    = 3
	maxSpreadMargin = 10 * time.Second
	// An unwatched path whose recent RTTs differ by more than toleratedSpread gets fewer probes. Its interval grows by
	// stretchFactor times the excess, and by as much for the slack of this gateway.
	toleratedSpread = 500 * time.Millisecond
	stretchFactor   = 5
	// Traffic must move to another path within 30 s. So a slow peer with traffic adds at most these times to the probe
	// interval, to the first timeout, and to the burst and its timeout.
	maxBusyStretch = 5 * time.Second
	maxBusyTimeout = 8 * time.Second
	maxBusyMargin  = 3 * time.Second
	// rttPeriod is how long a sample stays in rttRange at least.
	rttPeriod = 30 * time.Second
)

// rttRange has the lowest and the highest RTT of the current and the previous period. The lowest RTT is the base delay
// of LEDBAT (RFC 6817), which follows a longer route after two periods. A period without samples does not count.
type rttRange struct {
	lowest, highest [2]time.Duration
	latest          time.Duration
	began           time.Time // of the current period; zero before the first sample
}

// add adds a sample, and returns how far it exceeds the base delay. ok is false for the first sample.
func (r *rttRange) add(rtt time.Duration, now time.Time) (queued time.Duration, ok bool) {
	r.latest = rtt
	if r.began.IsZero() {
		r.lowest = [2]time.Duration{rtt, rtt}
		r.highest = r.lowest
		r.began = now
		return 0, false
	}
	if now.Sub(r.began) >= rttPeriod {
		r.lowest = [2]time.Duration{rtt, r.lowest[0]}
		r.highest = [2]time.Duration{rtt, r.highest[0]}
		r.began = now
	}
	r.lowest[0] = min(r.lowest[0], rtt)
	r.highest[0] = max(r.highest[0], rtt)
	return r.lateness(), true
}

// base returns the base delay. No route takes longer than the usual timeout, so a lasting queue does not become the base.
func (r *rttRange) base() time.Duration { return min(r.lowest[0], r.lowest[1], minReplyTimeout) }

// spread returns by how much the slowest recent reply has exceeded the base delay.
func (r *rttRange) spread() time.Duration {
	return max(r.highest[0], r.highest[1]) - r.base()
}

// lateness returns by how much the latest reply has exceeded the base delay.
func (r *rttRange) lateness() time.Duration { return r.latest - r.base() }

// noteSlack records the slack that the peer has reported. The RTT shows the peer's queue only after a probe has waited
// there, which is too late if the queue grows fast, as at the peer's start.
func (pe *peer) noteSlack(slack time.Duration) {
	if slack >= pe.reportedSlack() {
		pe.slack, pe.slackReported = min(slack, budget.MaxSlack), time.Now()
	}
}

// reportedSlack returns the highest slack that the peer has reported within rttPeriod.
func (pe *peer) reportedSlack() time.Duration {
	if pe.slack == 0 || time.Since(pe.slackReported) > rttPeriod {
		return 0
	}
	return pe.slack
}

// spread returns by how much a reply may be late, according to the recent replies and to the peer itself.
func (a *address) spread() time.Duration { return max(a.recent.spread(), a.peer.reportedSlack()) }

// margin returns how much longer than usual a reply of an overloaded peer may take.
func (a *address) margin() time.Duration {
	spread := max(a.spread(), a.peer.prober.slowPeers.delay(time.Now()))
	return a.limitIfBusy(min(spreadFactor*spread, maxSpreadMargin), maxBusyMargin)
}

// limitIfBusy returns d, but at most limit while packets are sent to the peer.
func (a *address) limitIfBusy(d, limit time.Duration) time.Duration {
	if a.peer.busy(time.Now()) {
		return min(d, limit)
	}
	return d
}

// waitedOutOutage reports whether the reply to a probe has only waited for the end of an outage, as when a link stalls or
// the peer is suspended. Its RTT then says nothing about the next reply, unless such outages follow each other.
func (a *address) waitedOutOutage(probe *pendingProbe, now time.Time) bool {
	relapse := a.relapsed
	if a.dead {
		relapse = now.Sub(a.lastOutage[1]) < rttPeriod
	}
	return a.wasDeadAt(probe.sent) && !relapse && now.Sub(probe.sent) > 2*max(a.rtt, toleratedSpread)
}

// inheritOutage gives a new address the outage and the RTT of the selected path, if its first reply has waited out that outage.
func (a *address) inheritOutage(probe *pendingProbe, now time.Time) {
	if path := a.peer.path; !a.validated && path != nil && path.dead && path.waitedOutOutage(probe, now) {
		a.dead, a.lastReply, a.rtt = true, path.lastReply, path.rtt
	}
}

// slowPeers has the last late replies of three different peers, the oldest first. If several peers are overloaded, as when
// a whole mesh starts, then a silent peer is probably overloaded too, although its own replies have been fast.
type slowPeers [3]lateReply

type lateReply struct {
	from   *peer
	queued time.Duration
	at     time.Time
}

func (s *slowPeers) add(r lateReply) {
	replaced := max(0, slices.IndexFunc(s[:], func(old lateReply) bool { return old.from == r.from }))
	copy(s[replaced:], s[replaced+1:])
	s[len(s)-1] = r
}

// delay returns the longest delay of the replies, or zero unless all of them are recent.
func (s *slowPeers) delay(now time.Time) (longest time.Duration) {
	if now.Sub(s[0].at) > rttPeriod {
		return 0
	}
	for _, r := range s {
		longest = max(longest, r.queued)
	}
	return longest
}

// stretched returns the probe interval d, lengthened if either end is overloaded. A slow gateway thus gets fewer probes
// from all its peers. The result still keeps a NAT open.
func (a *address) stretched(d time.Duration) time.Duration {
	forPeer := a.limitIfBusy(stretchFactor*max(0, a.spread()-toleratedSpread), maxBusyStretch)
	return max(d, min(d+forPeer+stretchFactor*a.peer.prober.slack, maxPathInterval))
}

// reportDelay passes the queueing delay of a reply to the budget. The delay at a relay is not this gateway's.
func (p *Prober) reportDelay(probe *pendingProbe, now time.Time) {
	if probe.size != probeSize || probe.to.waitedOutOutage(probe, now) {
		return
	}
	rtt := now.Sub(probe.sent)
	queued, ok := probe.to.recent.add(rtt, now)
	if late := probe.to.recent.lateness(); late > toleratedSpread {
		p.slowPeers.add(lateReply{probe.peer, late, now})
	}
	if ok && probe.to.relay == nil {
		p.cfg.Control.Queued(probe.peer.id, queued, p.directPeers(budget.MinPeers))
	}
}

// directPeers counts the peers that answer on a direct path, up to limit.
func (p *Prober) directPeers(limit int) (count int) {
	for _, pe := range p.peers {
		if a := pe.path; a != nil && a.alive() && a.relay == nil {
			if count++; count == limit {
				break
			}
		}
	}
	return count
}

// measureLateness reports to the budget how late the timer of Run has fired, and returns that time.
func (p *Prober) measureLateness(now time.Time) time.Duration {
	if p.nextRound.IsZero() || now.Before(p.nextRound) { // The timer has not caused this round.
		return 0
	}
	late := now.Sub(p.nextRound)
	p.cfg.Control.Late(late)
	if late >= longStall {
		p.cfg.Control.Stalled()
	}
	return late
}

// timeout returns when the reply to the probe in flight counts as missing.
func (a *address) timeout() time.Time {
	return latest(a.inFlight.sent.Add(a.replyTimeout()), a.inFlight.excusedUntil)
}

// excuse extends the timeout of a probe once, if this gateway has been stalled for the time late. The reply may be
// waiting in the socket.
func (probe *pendingProbe) excuse(late time.Duration, now time.Time) bool {
	if late < minStall || !probe.excusedUntil.IsZero() {
		return false
	}
	probe.excusedUntil = now.Add(min(late, maxStallGrace))
	return true
}

// needed reports whether traffic or a failover depends on the peer.
func (pe *peer) needed(now time.Time) bool {
	return pe.busy(now) || pe.watch.requested || pe.watch.relayedPaths > 0
}

// class returns the priority of the work for a peer.
func (pe *peer) class(now time.Time) budget.Class {
	if pe.needed(now) {
		return budget.Urgent
	}
	return budget.Background
}

// essential reports whether the next probe to the address is on a fixed schedule, and therefore cannot wait. The
// failover times and the time for recovery depend on these probes, and the peer expects the regular probe of its path.
func (a *address) essential(now time.Time) bool {
	pe := a.peer
	pause := now.Sub(a.lastSent)
	if a == pe.path && a.alive() {
		regular := now.Sub(a.lastReply) >= pe.idleInterval()*9/10 && a.burstLeft == 0 // Jitter takes off up to a tenth.
		return a.watched() || pe.needed(now) || regular
	}
	retryInterval := pe.retryInterval(now)
	return retryInterval > 0 && pause >= retryInterval && !a.lastSent.IsZero()
}

// takeTokens takes the tokens for a short probe to the address. If there are none, it postpones the probe.
func (a *address) takeTokens(now time.Time) bool {
	control := a.peer.prober.cfg.Control
	if a.essential(now) {
		control.Spend(probeCost)
		return true
	}
	class := a.peer.class(now)
	findsPath := !a.peer.watch.alive && !a.validated && (a.lastTry.IsZero() || a.answersProbe)
	if findsPath && !a.isFallback() {
		class = budget.Urgent
	}
	if control.Allow(class, probeCost) {
		return true
	}
	a.due = a.peer.prober.nextBatch(now)
	a.heldUntil = a.due
	return false
}

// nextBatch returns when to ask the budget again. All refused work gets the same time, and so shares one wake-up.
func (p *Prober) nextBatch(now time.Time) time.Time {
	pause := budget.Retry + min(p.slack, time.Second).Truncate(budget.Retry) // The bucket holds the tokens of a second.
	return now.Add(pause - now.Sub(p.created)%pause)
}

// spend takes the tokens of probes that cannot wait, and returns those probes.
func (p *Prober) spend(probes []*pendingProbe) []*pendingProbe {
	for _, probe := range probes {
		p.cfg.Control.Spend(probe.size + headerSize)
	}
	return probes
}
