package path

import (
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Budget bounds the probes to addresses that are not validated, because such an address may belong to a third party.
// Each address has a backoff. A check also needs a token from up to three buckets: the bucket of the destination IP
// address, the bucket of the peer, and the total bucket. A zero field means the default.
type Budget struct {
	// Gaps are the intervals between the first checks of an address, so there is one more check than there are gaps.
	// The default is five checks within 15 seconds, so that the checks of two gateways overlap even if the gateways
	// learn of each other at different times. Three checks fall in the first second, which tolerates two losses.
	Gaps []time.Duration
	// MaxBackoff is the maximum backoff after the first checks. Each interval is 1.5 times the previous interval, so an
	// address that starts answering after a minute is found within another half minute. The default is 10 minutes,
	// which is reached after 15 checks and 25 minutes.
	MaxBackoff time.Duration
	// MinExtraCheckInterval is the minimum time between a check and an extra check that a hint causes.
	// The default is 10 seconds.
	MinExtraCheckInterval time.Duration
	// PerAddress and PerAddressBurst limit the probes per second to one IP address, summed over all peers. The
	// defaults are 1 and 5. Each peer whose selected path to that IP address is alive adds as much again, so the
	// members behind one NAT do not share the limit of a third party.
	PerAddress, PerAddressBurst float64
	// PerPeer and PerPeerBurst limit the probes per second to all addresses of one peer, so a peer gains nothing by
	// announcing new addresses all the time. The defaults are 0.15 and 80; the burst is twice the checks of a full
	// record. Checks that cannot be used for a scan are exempt; see check.skipsPeer.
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
	next    time.Time // the last result of nextToken
}

// refill adds the tokens that have accrued since the last update.
func (b *bucket) refill(now time.Time, rate float64) {
	b.used = max(0, b.used-now.Sub(b.updated).Seconds()*rate)
	b.updated = now
}

// wait returns the time until a token is available, or 0 if a token is available now.
func (b *bucket) wait(now time.Time, rate, burst float64) time.Duration {
	b.refill(now, rate)
	if b.used <= burst-1 { // At least one whole token is left.
		return 0
	}
	missing := b.used - (burst - 1)
	// The extra nanosecond makes sure that rounding never ends the wait too early.
	return time.Duration(missing/rate*float64(time.Second)) + 1
}

// nextToken returns when a token is available. All callers that wait for the same token get exactly the same time, so
// they meet in the checklist, and its order decides.
func (b *bucket) nextToken(now time.Time, rate, burst float64) time.Time {
	wait := b.wait(now, rate, burst)
	if wait == 0 {
		return now
	}
	at := now.Add(wait)
	sameToken := b.next.After(now) && at.Sub(b.next).Abs() <= time.Millisecond
	if !sameToken {
		b.next = at
	}
	return b.next
}

func (b *bucket) take() { b.used++ }

// limits holds the token buckets of a Budget. The bucket of a peer remains when the peer is removed.
type limits struct {
	budget Budget
	total  bucket
	dest   map[netip.Addr]*bucket      // for Budget.PerAddress
	peer   map[trust.GatewayID]*bucket // for Budget.PerPeer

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

// countPath adds n, which is 1 or -1, to limits.answering for the IP address of a path. Only a live direct path counts.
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

// check is a probe to an unvalidated address, as the rate limits see it.
type check struct {
	peer trust.GatewayID
	to   netip.Addr
	// ordinary says that this is the first check of the address, or that the last check is at least fastRetry ago.
	// Only an ordinary check may take the last fifth of a burst, so no number of other checks delays it.
	ordinary bool
	// skipsPeer exempts the check from the limit per peer, because the check reaches no new host: the check repeats
	// an earlier check after fastRetry, goes to the source of a probe that got a reply anyway, or uses a fallback.
	skipsPeer bool
	// skipsTotal exempts the check from the total limit.
	skipsTotal bool
}

// extraShare is the share of a burst that is open to checks which are not ordinary. With the default bursts, the rest is
// one token for each IP address, and maxAddresses tokens for each peer.
const extraShare = 0.8

// admit takes the tokens for a check, and returns now. If a bucket is empty, admit takes no token, and returns when to
// try again. The caller observes totalWait.
func (l *limits) admit(c check, now time.Time) time.Time {
	shares := float64(1 + l.answering[c.to]) // Each peer that answers at the IP address adds one share to the limit.
	destBurst := shares * l.budget.PerAddressBurst
	peerBurst := l.budget.PerPeerBurst
	destBucket := bucketFor(l.dest, c.to)
	destBucket.used = min(destBucket.used, destBurst) // Peers may have stopped answering.
	if !c.ordinary {
		destBurst = max(1, destBurst*extraShare)
		peerBurst = max(1, peerBurst*extraShare)
	}
	at := destBucket.nextToken(now, shares*l.budget.PerAddress, destBurst)
	if !c.skipsPeer {
		at = latest(at, bucketFor(l.peer, c.peer).nextToken(now, l.budget.PerPeer, peerBurst))
	}
	if at.After(now) {
		return at
	}
	destBucket.take()
	if !c.skipsPeer {
		l.peer[c.peer].take()
	}
	if !c.skipsTotal {
		l.total.take()
	}
	return now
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
