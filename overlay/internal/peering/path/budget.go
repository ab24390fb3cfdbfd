package path

import (
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Budget bounds the probes to addresses that are not validated. A zero field means the default.
type Budget struct {
	// Gaps are the intervals between the first checks of an address, so there is one more check than there are gaps.
	// The default is five checks within 15 seconds, so that the checks of two gateways overlap even if the gateways
	// learn of each other at different times. Three checks fall in the first second, which tolerates two losses.
	Gaps []time.Duration
	// MaxBackoff is the maximum backoff after the first checks. Each interval is 1.5 times the previous interval, so an
	// address that starts answering after a minute is found within another half minute. The default is 10 minutes,
	// which is reached after 15 checks and 25 minutes.
	MaxBackoff time.Duration
	// MinExtraCheckInterval is the minimum time between a check and an extra check that ProbeAll or the death of the path causes.
	// The default is 10 seconds.
	MinExtraCheckInterval time.Duration
	// PerAddress and PerAddressBurst limit the probes per second to one IP address, summed over all peers. The
	// defaults are 1 and 5. Each peer whose selected path to that IP address is alive adds as much again, so the
	// members behind one NAT do not share the limit of a third party.
	PerAddress, PerAddressBurst float64
	// PerPeer and PerPeerBurst limit the probes per second to all addresses of one peer, so a peer gains nothing by
	// announcing new addresses all the time. The defaults are 0.15 and 80; the burst is twice the checks of a full
	// record.
	PerPeer, PerPeerBurst float64
	// Total and TotalBurst limit the probes per second to all peers. Triggered checks (see Prober.OnProbe) and the
	// first check of a fallback path or of an address of the previous run are exempt. The defaults are 50 and 250,
	// because a gateway that joins a mesh of 200 learns of all peers at once, and the peers have no path to the
	// gateway until it probes them.
	Total, TotalBurst float64
}

func (b Budget) withDefaults() Budget {
	if len(b.Gaps) == 0 {
		b.Gaps = []time.Duration{250 * time.Millisecond, 500 * time.Millisecond, 3 * time.Second, 11 * time.Second}
	}
	setDefault(&b.MaxBackoff, 10*time.Minute)
	setDefault(&b.MinExtraCheckInterval, 10*time.Second)
	setDefault(&b.PerAddress, 1)
	setDefault(&b.PerAddressBurst, 5)
	setDefault(&b.PerPeer, 0.15)
	setDefault(&b.PerPeerBurst, 80)
	setDefault(&b.Total, 50)
	setDefault(&b.TotalBurst, 250)
	return b
}

// backoff returns the interval that follows a check, given the number of earlier checks.
func (b *Budget) backoff(checks int) time.Duration {
	if checks < len(b.Gaps) {
		return b.Gaps[checks]
	}
	pause := b.Gaps[len(b.Gaps)-1]
	for ; checks >= len(b.Gaps) && pause < b.MaxBackoff; checks-- {
		pause += pause / 2
	}
	return min(pause, b.MaxBackoff)
}

func setDefault[T ~int64 | ~float64](field *T, value T) {
	if *field == 0 {
		*field = value
	}
}

// bucket is a token bucket. The zero value is full.
type bucket struct {
	used    float64 // tokens that were missing at the last update
	updated time.Time
}

// refill adds the tokens that have accrued since the last update.
func (b *bucket) refill(now time.Time, rate float64) {
	b.used = max(0, b.used-now.Sub(b.updated).Seconds()*rate)
	b.updated = now
}

// wait returns the time until a token is available, or 0 if a token is available now.
func (b *bucket) wait(now time.Time, rate, burst float64) time.Duration {
	b.refill(now, rate)
	if b.used <= burst-1 {
		return 0
	}
	missing := b.used - (burst - 1)
	// The extra nanosecond makes sure that rounding never ends the wait too early.
	return time.Duration(missing/rate*float64(time.Second)) + 1
}

func (b *bucket) take() { b.used++ }

// limits holds the token buckets of a Budget. The bucket of a peer remains when the peer is removed.
type limits struct {
	budget Budget
	total  bucket
	dest   map[netip.Addr]*bucket
	peer   map[trust.GatewayID]*bucket

	answering map[netip.Addr]int // the number of selected paths to each IP address that are alive
}

func newLimits(b Budget) limits {
	return limits{
		budget: b.withDefaults(),
		dest:   make(map[netip.Addr]*bucket),
		peer:   make(map[trust.GatewayID]*bucket),

		answering: make(map[netip.Addr]int),
	}
}

// countPath adds n to the paths that are alive at the IP address of a path.
func (l *limits) countPath(path reportedPath, n int) {
	if !path.alive || !path.via.IsDirect() {
		return
	}
	addr := path.via.Addr().Addr()
	l.answering[addr] += n
	if l.answering[addr] == 0 {
		delete(l.answering, addr)
	}
}

// totalWait is how long the total limit delays the next probe.
func (l *limits) totalWait(now time.Time) time.Duration {
	return l.total.wait(now, l.budget.Total, l.budget.TotalBurst)
}

// admit takes the tokens for a probe to a peer at addr. If any bucket is empty, admit takes no token and returns
// how long to wait. A probe that skips the queue is exempt from the total limit.
func (l *limits) admit(peer trust.GatewayID, addr netip.Addr, now time.Time, skipsQueue bool) time.Duration {
	if wait := l.totalWait(now); wait > 0 && !skipsQueue {
		return wait
	}
	destBucket := bucketFor(l.dest, addr)
	peerBucket := bucketFor(l.peer, peer)
	shares := float64(1 + l.answering[addr])
	destBurst := shares * l.budget.PerAddressBurst
	destBucket.used = min(destBucket.used, destBurst) // Peers may have stopped answering.
	destWait := destBucket.wait(now, shares*l.budget.PerAddress, destBurst)
	peerWait := peerBucket.wait(now, l.budget.PerPeer, l.budget.PerPeerBurst)
	wait := max(destWait, peerWait)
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

// bucketFor returns the bucket for a key, and creates the bucket if necessary.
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
