package path

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// These constants limit the private addresses that are probed because a gateway's record lists them. An honest
// gateway has a few private addresses and keeps them. A gateway that keeps announcing new addresses could make its
// peers scan their own networks. The limit admits the eight addresses of one record, and then one address in ten
// minutes.
const (
	privateBurst = 8
	privateRate  = 1.0 / 600 // addresses per second
	// privateRemembered is how many addresses of a gateway are remembered, because a gateway whose networks come
	// and go announces the same addresses again.
	privateRemembered = 16
)

// PrivateLimit decides which addresses of private networks become candidates. A Prober then probes the candidates
// within its Budget. The zero value is ready for use, and is safe for concurrent use.
type PrivateLimit struct {
	mu         sync.Mutex // guards the fields below
	peers      map[trust.GatewayID]*privateAddresses
	lastPruned time.Time
}

// privateAddresses holds the rate limit and the admitted private addresses of one gateway.
type privateAddresses struct {
	bucket   bucket
	admitted []netip.AddrPort // admitted addresses, beginning with the addresses of the latest record
	inRecord bool             // the latest record lists private addresses
}

// Admit takes the private addresses of a gateway's latest record, and returns the addresses that may be probed now.
// An address that was admitted before is free. Each new address costs the gateway a token, in the order of the
// list. If addresses are missing from the result, call Admit again later. For a gateway that has left, pass an
// empty list.
func (l *PrivateLimit) Admit(id trust.GatewayID, listed []netip.AddrPort, now time.Time) []netip.AddrPort {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.prune(now)
	p := l.peers[id]
	if p == nil {
		if len(listed) == 0 {
			return nil
		}
		if l.peers == nil {
			l.peers = make(map[trust.GatewayID]*privateAddresses)
		}
		p = new(privateAddresses)
		l.peers[id] = p
	}
	var admitted []netip.AddrPort
	for _, a := range listed {
		if !slices.Contains(p.admitted, a) {
			if p.bucket.wait(now, privateRate, privateBurst) > 0 {
				continue
			}
			p.bucket.take()
		}
		admitted = append(admitted, a)
	}
	p.inRecord = len(listed) > 0
	// The addresses of this record come first in the memory. Older addresses follow, and are dropped at the limit.
	before := slices.DeleteFunc(p.admitted, func(a netip.AddrPort) bool { return slices.Contains(admitted, a) })
	p.admitted = slices.Concat(admitted, before)
	limit := max(privateRemembered, len(admitted))
	p.admitted = p.admitted[:min(len(p.admitted), limit)]
	return admitted
}

// prune forgets the gateways that list no private addresses, but only when their buckets are full, so that leaving
// and rejoining gains no tokens.
func (l *PrivateLimit) prune(now time.Time) {
	if now.Sub(l.lastPruned) < time.Minute {
		return
	}
	l.lastPruned = now
	for id, p := range l.peers {
		p.bucket.refill(now, privateRate)
		if p.bucket.used == 0 && !p.inRecord {
			delete(l.peers, id)
		}
	}
}
