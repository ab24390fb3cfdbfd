package stream

import (
	"context"
	"errors"
	"hash/maphash"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

var (
	errPending     = errors.New("too many handshakes in flight")
	errNotVerified = errors.New("source address is not verified")
)

// admission limits the public-key work that clients can cause. Its methods are callbacks of quic-go
// for packets that would open a connection.
type admission struct {
	proven          func(netip.AddrPort) bool
	unauthenticated *pool // clients that answered a Retry
	known           *pool // clients at proven addresses
	count           *counters
}

func newAdmission(cfg Config, count *counters) *admission {
	proven := cfg.Proven
	if proven == nil {
		proven = func(netip.AddrPort) bool { return false }
	}
	return &admission{
		proven:          proven,
		unauthenticated: newPool(cfg.Pending),
		known:           newPool(cfg.Pending),
		count:           count,
	}
}

// needsRetry demands a Retry from all but validated addresses. Those can be spoofed as well: when half
// of their slots are taken, they need one too, so that spoofed packets never use up the other half.
func (a *admission) needsRetry(addr net.Addr) bool {
	return !a.proven(addrPort(addr)) || a.known.halfFull()
}

// enter gives a client a place until its connection ends or leave is called
// with the connection's context.
func (a *admission) enter(ctx context.Context, info *quic.ClientInfo) (context.Context, error) {
	from := addrPort(info.RemoteAddr)
	p := a.unauthenticated
	if a.proven(from) {
		p = a.known
	} else if !info.AddrVerified {
		return nil, errNotVerified
	}
	source := sourceOf(from.Addr())
	if !p.take(source) {
		a.count.add(refusedPending)
		return nil, errPending
	}
	a.count.add(handshakes)
	leave := sync.OnceFunc(func() { p.release(source) })
	context.AfterFunc(ctx, leave)
	return context.WithValue(ctx, placeKey{}, leave), nil
}

type placeKey struct{}

// leave frees the place of an accepted connection.
func leave(ctx context.Context) {
	if f, ok := ctx.Value(placeKey{}).(func()); ok {
		f()
	}
}

// pool counts clients in all and for each source.
type pool struct {
	total, each int

	mu      sync.Mutex // guards the rest
	taken   int
	sources map[netip.Addr]int // at most total entries
}

func newPool(total int) *pool {
	return &pool{total: total, each: max(1, total/4), sources: make(map[netip.Addr]int)}
}

func (p *pool) take(source netip.Addr) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.taken >= p.total || p.sources[source] >= p.each {
		return false
	}
	p.taken++
	p.sources[source]++
	return true
}

func (p *pool) release(source netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.taken--
	if p.sources[source]--; p.sources[source] == 0 {
		delete(p.sources, source)
	}
}

func (p *pool) halfFull() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return 2*p.taken >= p.total
}

// limiter is a bucket for each source in a table that never grows: sources share a bucket by a secret
// hash. An attacker who spoofs very many sources makes others wait with some probability, and cannot
// fill a table or choose whom it hits.
type limiter struct {
	start    time.Time
	interval time.Duration // one event
	slack    time.Duration // how far ahead of time a bucket may be: the burst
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

// take counts n events in a bucket, unless the bucket is empty.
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

// Credit lets the source of a path begin further handshakes at once, because one from there has made a member. So
// the joins of many machines behind one NAT are limited by their ticket, and not by the rate for unknown hosts.
func (t *Transport) Credit(from via.Path) {
	t.guard.rate.give(sourceOf(from.Name().Addr()), creditPackets)
}

// handshakePackets is how many packets of one handshake count against the rate: a ClientHello of two packets before
// and after the Retry, and the acknowledgements.
const handshakePackets = 6

// Refund returns the cost of one handshake to the source of a path, because another limit has counted that handshake.
func (t *Transport) Refund(from via.Path) {
	t.guard.rate.give(sourceOf(from.Name().Addr()), handshakePackets)
}

// chargeMember moves the cost of an authenticated handshake from its source to its member, as long as the member stays
// within the rate. The members behind one NAT therefore do not share a limit.
func (l *limiter) chargeMember(source netip.Addr, member trust.GatewayID) {
	if l.take(&l.buckets[maphash.Comparable(l.seed, member)%limiterBuckets], handshakePackets) {
		l.give(source, handshakePackets)
	}
}

// give allows a source n further events, up to the burst.
func (l *limiter) give(source netip.Addr, n int64) { l.bucket(source).Add(-n * int64(l.interval)) }

func (l *limiter) bucket(source netip.Addr) *atomic.Int64 {
	return &l.buckets[maphash.Comparable(l.seed, source)%limiterBuckets]
}

// sourceOf returns what is one source: an IPv4 address or an IPv6 /64.
func sourceOf(a netip.Addr) netip.Addr {
	a = a.Unmap().WithZone("")
	if !a.Is6() {
		return a
	}
	p, err := a.Prefix(64)
	if err != nil {
		return a
	}
	return p.Addr()
}

// addrPort reads the address of a packet; the zero value if it is of no kind we know.
func addrPort(addr net.Addr) netip.AddrPort {
	a, ok := addr.(interface{ AddrPort() netip.AddrPort }) // *net.UDPAddr has it
	if !ok {
		return netip.AddrPort{}
	}
	ap := a.AddrPort()
	return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
}
