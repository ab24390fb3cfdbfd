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

// needsRetry reports whether a client must answer a Retry, which only clients at validated addresses need not. Those
// addresses can be spoofed as well. So once half of their slots are taken, they need a Retry too, and spoofed packets
// never use up the other half.
func (a *admission) needsRetry(addr net.Addr) bool {
	return !a.proven(addrPort(addr)) || a.known.halfFull()
}

// enter takes a slot for a new client, or refuses the client. The slot is freed when the connection ends, or when
// releaseSlot is called with the connection's context.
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
	release := sync.OnceFunc(func() { p.release(source) })
	context.AfterFunc(ctx, release)
	return context.WithValue(ctx, slotKey{}, release), nil
}

// slotKey is the context key of the function that frees a connection's slot.
type slotKey struct{}

// releaseSlot frees the slot of a connection whose introduction was accepted. ctx is the connection's context.
func releaseSlot(ctx context.Context) {
	if f, ok := ctx.Value(slotKey{}).(func()); ok {
		f()
	}
}

// pool has the slots for pending clients.
type pool struct {
	total, perSource int // the limits for all sources together, and for one source

	mu      sync.Mutex // guards the rest
	taken   int
	sources map[netip.Addr]int // at most total entries
}

func newPool(total int) *pool {
	return &pool{total: total, perSource: max(1, total/4), sources: make(map[netip.Addr]int)}
}

// take takes a slot for a source, and reports false if a limit is reached.
func (p *pool) take(source netip.Addr) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.taken >= p.total || p.sources[source] >= p.perSource {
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
	p.sources[source]--
	if p.sources[source] == 0 {
		delete(p.sources, source)
	}
}

func (p *pool) halfFull() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return 2*p.taken >= p.total
}

// limiter has a token bucket for each source, in a table that never grows: sources share a bucket by a secret hash. An
// attacker who spoofs very many sources makes others wait with some probability, but cannot fill a table or choose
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

// Credit lets the source of a path begin further handshakes at once, because a handshake from that source has enrolled a
// member. So the joins of many machines behind one NAT are limited by their ticket, and not by the rate for unknown hosts.
func (t *Transport) Credit(from via.Path) {
	t.filter.rate.give(sourceOf(from.Name().Addr()), creditPackets)
}

// handshakePackets is how many packets of one handshake count against the rate: a ClientHello of two packets before
// and after the Retry, and the acknowledgements.
const handshakePackets = 6

// Refund returns the cost of one handshake to the source of a path, because another limit has counted that handshake.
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

// sourceOf returns the source that the limits count an address for: the IPv4 address itself, or its IPv6 /64.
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

// addrPort converts the address of a packet. It returns the zero value for a type without the method AddrPort.
func addrPort(addr net.Addr) netip.AddrPort {
	a, ok := addr.(interface{ AddrPort() netip.AddrPort }) // *net.UDPAddr has it
	if !ok {
		return netip.AddrPort{}
	}
	ap := a.AddrPort()
	return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
}
