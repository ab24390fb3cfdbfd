package wgfast

import (
	"net/netip"
	"sync"
)

// refunds returns to an IP address the tokens of the rate limit that authenticated handshakes have taken, so that the
// peers behind one NAT do not share that limit. Each peer has its own limit for initiations. The zero value is empty,
// and is safe for concurrent use.
type refunds struct {
	mu     sync.Mutex // guards tokens
	tokens map[netip.Addr]int
}

func (r *refunds) add(addr netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tokens == nil || len(r.tokens) >= handshakeQueueSize {
		r.tokens = make(map[netip.Addr]int)
	}
	r.tokens[addr] = min(r.tokens[addr]+1, maxHandshakeWorkers)
}

func (r *refunds) take(addr netip.Addr) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tokens[addr] == 0 {
		return false
	}
	r.tokens[addr]--
	return true
}
