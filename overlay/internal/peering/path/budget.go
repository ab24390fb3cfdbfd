package path

import (
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Budget bounds the probes to addresses that are not validated. A zero field means the default.
type Budget struct {
	// Gaps are the pauses between the tries of an address; one more try than
	// there are gaps. Default: five tries within 15 seconds, so that two sides
	// that learn of each other at different moments still meet, three of them in
	// the first second, for the loss of two.
	Gaps []time.Duration
	// Rest is the longest backoff after that: each pause is 1.5 times the previous one, so that an
	// address which starts answering after a minute of losses is found within another half. Default 10
	// minutes, reached after 15 tries and 25 minutes.
	Rest time.Duration
	// KickPause is how long after its last try an address may be tried again
	// because of ProbeAll, or because the path died. Default 10 seconds.
	KickPause time.Duration
	// PerAddress and PerAddressBurst limit probes per second to one IP address over
	// all peers. Defaults 1 and 5.
	PerAddress, PerAddressBurst float64
	// PerPeer and PerPeerBurst limit probes per second because of one peer over
	// all its addresses: a record that names new ones all the time gains nothing.
	// Defaults 0.15 and 80, twice the tries of a full record.
	PerPeer, PerPeerBurst float64
	// Total and TotalBurst limit probes per second in all, except one to each peer whose probe arrived
	// (see Prober.OnProbe) and the first to each address of the previous run. Defaults 50 and 250: a
	// gateway that joins a mesh of 200 learns of all at once, and they have no path to it before it
	// probes them.
	Total, TotalBurst float64
}

func (b Budget) withDefaults() Budget {
	if len(b.Gaps) == 0 {
		b.Gaps = []time.Duration{250 * time.Millisecond, 500 * time.Millisecond, 3 * time.Second, 11 * time.Second}
	}
	setDefault(&b.Rest, 10*time.Minute)
	setDefault(&b.KickPause, 10*time.Second)
	setDefault(&b.PerAddress, 1)
	setDefault(&b.PerAddressBurst, 5)
	setDefault(&b.PerPeer, 0.15)
	setDefault(&b.PerPeerBurst, 80)
	setDefault(&b.Total, 50)
	setDefault(&b.TotalBurst, 250)
	return b
}

// pause is the time after a number of tries until the next.
func (b *Budget) backoff(tries int) time.Duration {
	if tries < len(b.Gaps) {
		return b.Gaps[tries]
	}
	pause := b.Gaps[len(b.Gaps)-1]
	for ; tries >= len(b.Gaps) && pause < b.Rest; tries-- {
		pause += pause / 2
	}
	return min(pause, b.Rest)
}

func setDefault[T ~int64 | ~float64](field *T, value T) {
	if *field == 0 {
		*field = value
	}
}

// Probe intervals of addresses that are or were validated. docs/decisions/0004-path-probes.md has the
// arithmetic.
const (
	// pathLeast, pathShare and pathMost give the pause between probes of the path
	// in use: pathShare for each known peer, so that a gateway sends ten a second
	// in all, but at least pathLeast (26 B/s) and at most pathMost, which keeps the
	// mapping of a NAT that forgets after 30 s.
	minPathInterval     = 5 * time.Second
	pathIntervalPerPeer = 100 * time.Millisecond
	maxPathInterval     = 25 * time.Second
	// spareFactor is how much longer the interval is for validated addresses that are not the path;
	// pathMost holds for them, too.
	backupFactor = 3
	// learnInterval is the pause until a new address has learnSamples.
	initialInterval = time.Second
	initialSamples  = 3

	// missAfter is the least time after which a reply counts as missing; it is
	// twice the round-trip time on paths where that is longer. A miss makes an
	// address suspect: it is sent burstProbes, burstGap apart, and is dead when
	// all of them are missing, too: 3 s after the first on paths up to 500 ms.
	// Seven losses in a row are chance once in 6.5e9 times when 2 % of all
	// packets get lost in either direction.
	minReplyTimeout = time.Second
	burstProbes     = 6
	burstGap        = 200 * time.Millisecond

	// challengeLife is how long a reply may take (docs/dev/protocol.md, section 3).
	challengeLifetime = 5 * time.Second

	// A validated address that fell silent is probed at an interval of deadPart of the silence, at
	// least pathLeast, at most deadShare for each known peer: all gateways of a mesh together send no
	// more than three probes a second to an address that may belong to another host by now. After
	// lostAfter the interval is lostFactor times as long.
	deadSilenceDivisor  = 4
	deadIntervalPerPeer = 300 * time.Millisecond
	longOutage          = 48 * time.Hour
	longOutageFactor    = 4
	// After forgetAfter it is probed only if Config.Allowed still permits that.
	validationLifetime = time.Hour
	// knownFactor is how much longer the pause is for addresses that answered in
	// the run before and not yet in this one.
	previousRunFactor = 2
	// Rate limit of peer restarts that drop all its paths at once. A peer in a crash loop is then
	// detected like any other, by missing replies.
	restartRate  = 1.0 / 30
	restartBurst = 3
	// recallPause is the least pause between probes to a silent address.
	repeatInterval = time.Second
	// retryPause is the least pause before a peer that has just come to know this gateway is probed again. The first
	// probe after an introduction usually arrives before the peer has our record, and a program's first dial waits for it.
	triggeredCheckDelay = 5 * time.Millisecond
	// hurryFor is how long a silent address is probed every recallPause after a sign that its peer may
	// be back: four times, to survive packet loss.
	repeatFor = 3 * time.Second

	// A spare replaces a path that works if it is faster by both.
	minRelativeGain = 0.2
	minRTTGain      = 2 * time.Millisecond

	// maxAddresses per peer: 8 of the record, the rest from elsewhere.
	maxAddresses = 16
)

// bucket is a token bucket. The zero value is full.
type bucket struct {
	used    float64 // tokens missing to be full, at the moment at
	updated time.Time
}

// settle brings used up to now.
func (b *bucket) refill(now time.Time, rate float64) {
	b.used = max(0, b.used-now.Sub(b.updated).Seconds()*rate)
	b.updated = now
}

// wait is how long until a token is there: 0 for now.
func (b *bucket) wait(now time.Time, rate, burst float64) time.Duration {
	b.refill(now, rate)
	if b.used <= burst-1 {
		return 0
	}
	// One more nanosecond: rounding must not ask for a moment too early.
	return time.Duration((b.used-(burst-1))/rate*float64(time.Second)) + 1
}

func (b *bucket) take() { b.used++ }

// limits are the buckets of a Budget. Those of peers outlive the peers.
type limits struct {
	budget Budget
	total  bucket
	dest   map[netip.Addr]*bucket
	peer   map[trust.GatewayID]*bucket
}

func newLimits(b Budget) limits {
	return limits{budget: b.withDefaults(), dest: make(map[netip.Addr]*bucket), peer: make(map[trust.GatewayID]*bucket)}
}

// totalWait is how long the total limit delays the next probe.
func (l *limits) totalWait(now time.Time) time.Duration {
	return l.total.wait(now, l.budget.Total, l.budget.TotalBurst)
}

// admit takes the tokens for a probe to a peer at addr. If one is missing, it takes none and says how
// long to wait. A probe that is owed to a peer is exempt from the total limit.
func (l *limits) admit(peer trust.GatewayID, addr netip.Addr, now time.Time, skipsQueue bool) time.Duration {
	if wait := l.totalWait(now); wait > 0 && !skipsQueue {
		return wait
	}
	destBucket := bucketFor(l.dest, addr)
	peerBucket := bucketFor(l.peer, peer)
	wait := max(destBucket.wait(now, l.budget.PerAddress, l.budget.PerAddressBurst), peerBucket.wait(now, l.budget.PerPeer, l.budget.PerPeerBurst))
	if wait > 0 {
		return wait
	}
	destBucket.take()
	peerBucket.take()
	if !skipsQueue {
		l.total.take()
	}
	return 0
}

func bucketFor[K comparable](m map[K]*bucket, key K) *bucket {
	b := m[key]
	if b == nil {
		b = &bucket{}
		m[key] = b
	}
	return b
}

// prune forgets buckets that are full again.
func (l *limits) prune(now time.Time) {
	prune(l.dest, now, l.budget.PerAddress)
	prune(l.peer, now, l.budget.PerPeer)
}

func prune[K comparable](m map[K]*bucket, now time.Time, rate float64) {
	for key, b := range m {
		b.refill(now, rate)
		if b.used == 0 {
			delete(m, key)
		}
	}
}
