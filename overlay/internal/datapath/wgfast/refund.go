package wgfast

import (
	"net/netip"
	"sync"
)

// refunds holds extra tokens for the handshake rate limit of each IP address. An authenticated handshake earns its
// source address one token, so that the peers behind one NAT do not use up a common limit. Each peer still has its own
// limit for initiations, minInitiationInterval. The zero value is empty, and is safe for concurrent use.
type refunds struct {
	mu     sync.Mutex // guards tokens
	tokens map[netip.Addr]int
}

// add gives an address one token, up to one for each handshake worker. A full table starts empty again, which bounds
// its memory.
func (r *refunds) add(addr netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tokens == nil || len(r.tokens) >= handshakeQueueSize {
		r.tokens = make(map[netip.Addr]int)
	}
	r.tokens[addr] = min(r.tokens[addr]+1, maxHandshakeWorkers)
}

// take spends one token of an address, and reports false if the address has none.
func (r *refunds) take(addr netip.Addr) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tokens[addr] == 0 {
		return false
	}
	r.tokens[addr]--
	return true
}
