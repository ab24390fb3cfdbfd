package stream

import (
	"hash/maphash"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// limiter limits the rate of the Initial packets of each source. Each packet is an event, and costs one token. The limit
// is meant for unknown hosts, so a source gets tokens back when its handshake turns out to be legitimate.
//
// The limiter has a token bucket for each source, in a table that never grows: sources share a bucket by a secret hash.
// An attacker who spoofs very many sources makes others wait with some probability, but cannot fill a table or choose
// the victims.
//
// A bucket is stored as the time at which it is full again. Each event moves that time ahead by interval.
type limiter struct {
	start    time.Time
	interval time.Duration // the time in which a bucket regains one token
	slack    time.Duration // a bucket is empty if its time is further ahead than this; it determines the burst
	seed     maphash.Seed
	buckets  [limiterBuckets]atomic.Int64 // time since start at which the bucket is full again
}

const limiterBuckets = 4096 // 32 KiB; 100,000 forged sources put 24 into each

// newLimiter allows rate events each second, and twice as many at once.
func newLimiter(rate int) *limiter {
	interval := time.Second / time.Duration(rate)
	return &limiter{
		start:    time.Now(),
		interval: interval,
		slack:    time.Duration(2*rate-1) * interval,
		seed:     maphash.MakeSeed(),
	}
}

// allow counts an event of a source and reports whether it is within the rate.
func (l *limiter) allow(source netip.Addr) bool { return l.take(l.bucket(source), 1) }

// take removes n tokens from a bucket, which may overdraw the bucket. If the bucket is empty, take only reports false.
func (l *limiter) take(bucket *atomic.Int64, n int64) bool {
	now := int64(time.Since(l.start))
	for {
		full := bucket.Load()
		next := max(full, now)
		if next-now > int64(l.slack) {
			return false
		}
		if bucket.CompareAndSwap(full, next+n*int64(l.interval)) {
			return true
		}
	}
}

// creditPackets is what a new member needs for its join and its introduction, with some retransmissions.
const creditPackets = 16

// Credit lets the source of a path begin further handshakes at once. Call it when a handshake from that source has
// enrolled a member. When many machines behind one NAT join, only their ticket (the credential for joining) then limits
// them, and not the rate for unknown hosts.
func (t *Transport) Credit(from via.Path) {
	t.filter.rate.give(sourceOf(from.Name().Addr()), creditPackets)
}

// handshakePackets is how many packets of one handshake count against the rate: a ClientHello of two packets before
// and after the Retry, and the acknowledgements.
const handshakePackets = 6

// Refund returns the cost of one handshake to the source of a path. Call it if another limit has counted that handshake,
// as for an enrolment that this gateway has forwarded to another gateway.
func (t *Transport) Refund(from via.Path) {
	t.filter.rate.give(sourceOf(from.Name().Addr()), handshakePackets)
}

// chargeMember moves the cost of an authenticated handshake from its source to its member, as long as the member stays
// within the rate. The members behind one NAT therefore do not share a limit.
func (l *limiter) chargeMember(source netip.Addr, member trust.GatewayID) {
	memberBucket := &l.buckets[maphash.Comparable(l.seed, member)%limiterBuckets]
	if l.take(memberBucket, handshakePackets) {
		l.give(source, handshakePackets)
	}
}

// give allows a source n further events, up to the burst.
func (l *limiter) give(source netip.Addr, n int64) { l.bucket(source).Add(-n * int64(l.interval)) }

func (l *limiter) bucket(source netip.Addr) *atomic.Int64 {
	return &l.buckets[maphash.Comparable(l.seed, source)%limiterBuckets]
}
