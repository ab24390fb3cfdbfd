package path

import (
	"math/bits"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// These constants govern the probes to addresses that are or were validated. docs/decisions/0004-path-probes.md has
// the arithmetic.
const (
	// minPathInterval, pathIntervalPerPeer and maxPathInterval give the probe interval of a selected path. The
	// interval grows with each known peer, so that a gateway sends ten probes a second in total. The minimum costs
	// 26 B/s, and the maximum keeps a NAT mapping with a timeout of 30 s open.
	minPathInterval     = 5 * time.Second
	pathIntervalPerPeer = 100 * time.Millisecond
	maxPathInterval     = 25 * time.Second
	// backupFactor multiplies the interval for validated addresses that are not selected, up to maxPathInterval.
	backupFactor = 3
	// initialInterval is the probe interval until a new address has initialSamples RTT samples.
	initialInterval = time.Second
	initialSamples  = 3

	// minReplyTimeout is the minimum time after which a reply counts as missing. The timeout is twice the RTT if
	// that is longer. A missing reply makes an address suspect. A suspect address gets burstProbes probes, burstGap
	// apart, and is dead if all these probes are lost too. With an RTT of up to 500 ms, that takes 3 s from the
	// first lost probe. At 2 % loss in each direction, seven probes in a row are lost by chance once in 6.5e9
	// times.
	minReplyTimeout = time.Second
	burstProbes     = 6
	burstGap        = 200 * time.Millisecond

	// lossTimeout is the time after which a probe without a reply counts as lost.
	lossTimeout = 5 * time.Second
	// challengeLifetime is how long a reply may take (docs/dev/protocol.md, section 3). A late reply shows that a peer is
	// overloaded and not down. If the reply were dropped, that peer would get more probes.
	challengeLifetime = 20 * time.Second

	// deadSilenceDivisor divides the duration of an outage to give the probe interval of a dead address. The
	// interval is at least minPathInterval, and at most deadIntervalPerPeer for each known peer. At that maximum,
	// the whole mesh sends about three probes a second to an address that may now belong to another host. After
	// longOutage, the interval is multiplied by longOutageFactor.
	deadSilenceDivisor  = 4
	deadIntervalPerPeer = 300 * time.Millisecond
	longOutage          = 48 * time.Hour
	longOutageFactor    = 4
	// validationLifetime is the silence after which a dead address is probed only if Config.Allowed permits the
	// address.
	validationLifetime = time.Hour
	// previousRunFactor multiplies the interval for addresses that answered in the previous run, but not yet in
	// this run.
	previousRunFactor = 2
	// restartRate and restartBurst limit how often the restart of a peer declares all its addresses dead at once.
	// Beyond the limit, a peer in a crash loop is detected by missing replies, like any other failure.
	restartRate  = 1.0 / 30
	restartBurst = 3
	// repeatInterval is the probe interval of a silent address during repeatFor.
	repeatInterval = time.Second
	// triggeredCheckDelay is the minimum time between a try and a triggered check of the same address. The delay is
	// short because the first probe after an introduction usually arrives before the peer has this gateway's
	// record, and a program's first dial waits for the next try.
	triggeredCheckDelay = 5 * time.Millisecond
	// repeatFor is how long a silent address is probed every repeatInterval after a hint that its peer is back. The
	// four probes tolerate packet loss.
	repeatFor = 3 * time.Second
)

// interval returns the time until the next probe of a validated address. The first case that applies wins, in this
// order: the address is dead, is under test with framed probes, is watched, is active, is new, is selected, or is a
// backup. Most results include jitter, so a call changes jitterState.
func (pe *peer) interval(a *address, now time.Time) time.Duration {
	var d time.Duration
	isRival := func(other *address) bool { return other != a && other.validated }
	onlyAddress := !pe.usedAsRelay && !slices.ContainsFunc(pe.addresses, isRival) // There are no RTTs to compare.
	switch {
	case a.dead && pe.unused(now) && !pe.metered():
		// The interval is random, because otherwise no gateway of a large mesh would probe for minutes after a partition.
		mean := time.Duration(pe.prober.gateways()) * deadIntervalPerPeer * a.outageFactor(now)
		return minPathInterval + a.randomUpTo(2*mean)
	case a.dead:
		return a.jittered(a.deadInterval(now))
	case a.test.running:
		return a.stretched(burstGap)
	case a.watched():
		return a.jittered(pe.watchedInterval())
	case a == pe.path && pe.isActive(now):
		d = pe.prober.pathInterval() / activeFactor
	case a.samples < initialSamples && !onlyAddress:
		return a.stretched(initialInterval)
	case a.samples == initialSamples && !onlyAddress, a.samples == 1:
		// One random interval desynchronises gateways that started together. Otherwise they would all probe at the
		// same time, and no gateway would probe in between.
		return a.randomUpTo(a.extendIfIdle(pe.prober.pathInterval(), now))
	// An address with a defect is probed as often as the selected path, and not as rarely as a backup.
	case a == pe.path || pe.path == nil || a.defect() != NoDefect:
		d = a.extendIfIdle(pe.busyInterval(), now)
	default:
		d = a.extendIfIdle(min(backupFactor*pe.prober.pathInterval(), maxPathInterval), now)
	}
	return a.jittered(a.stretched(d))
}

// pathInterval returns the probe interval of a selected path that is neither idle, active nor watched.
func (p *Prober) pathInterval() time.Duration {
	return loop.PerGateway(p.gateways(), pathIntervalPerPeer, minPathInterval, maxPathInterval)
}

// deadInterval returns the probe interval of an address that has stopped answering.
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

// outageFactor returns the factor by which a long outage extends the probe interval.
func (a *address) outageFactor(now time.Time) time.Duration {
	if now.Sub(a.lastReply) >= longOutage {
		return longOutageFactor
	}
	return 1
}

// jittered returns d, reduced by a pseudo-random amount of up to a tenth.
func (a *address) jittered(d time.Duration) time.Duration { return d - a.randomUpTo(d/10) }

// randomUpTo returns a pseudo-random duration below d. The sequence is deterministic, so simulations are
// repeatable.
func (a *address) randomUpTo(d time.Duration) time.Duration {
	// This is the linear congruential generator of Knuth's MMIX. Its top 24 bits are used as a fraction of 2^64.
	a.jitterState = a.jitterState*6364136223846793005 + 1442695040888963407
	fraction := a.jitterState >> 40 << 40
	scaled, _ := bits.Mul64(fraction, uint64(d)) // The upper half of the product is d × fraction / 2^64.
	return time.Duration(scaled)
}
