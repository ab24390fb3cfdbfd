package stream

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"

	"github.com/quic-go/quic-go"
)

var (
	errPending     = errors.New("too many handshakes in flight")
	errNotVerified = errors.New("source address is not verified")
)

// admission limits the public-key work that clients can cause. Each pending client holds a slot, from the start of its
// handshake until its introduction is accepted. Without a free slot, a client is refused. Clients at validated addresses
// have a pool of slots of their own, so a flood from unknown hosts cannot lock out the known peers.
//
// The methods are callbacks of quic-go for packets that would open a connection.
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

// needsRetry reports whether a client must first answer a Retry, to show that it receives at its address. A client at a
// validated address normally skips that round trip. But such an address can be spoofed as well. So once half of the
// slots for these clients are taken, they need a Retry too, and spoofed packets never use up the other half.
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
	} else if !info.AddrVerified { // The client has not answered a Retry.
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
