package path

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Limits on addresses of private networks that are asked because the record of a
// gateway names them. An honest gateway has a few and keeps them. One that names
// new ones all the time wants others to scan their own networks for it: it gets
// the eight of one record, and then one in ten minutes.
const (
	privateBurst = 8
	privateRate  = 1.0 / 600 // a second
	// privateKnown is how many addresses of a gateway are remembered: one whose
	// networks come and go names the same again.
	privateRemembered = 16
)

// PrivateLimit decides which addresses of private networks become candidates. A Prober then probes
// them within its Budget. The zero value is ready. It is safe for concurrent use.
type PrivateLimit struct {
	mu         sync.Mutex // guards all below
	peers      map[trust.GatewayID]*privateAddresses
	lastPruned time.Time
}

// privates are the private addresses of a gateway.
type privateAddresses struct {
	bucket   bucket
	admitted []netip.AddrPort // admitted before, those of the latest record first
	inRecord bool             // the latest record has some
}

// Admit returns those of the private addresses in the latest record of a gateway
// that may be asked now. Those that were admitted before are free; for each other
// one the gateway spends a token, the first ones first. If some are missing, ask
// again later. A gateway that is gone names none.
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
	before := slices.DeleteFunc(p.admitted, func(a netip.AddrPort) bool { return slices.Contains(admitted, a) })
	p.admitted = slices.Concat(admitted, before)
	p.admitted = p.admitted[:min(len(p.admitted), max(privateRemembered, len(admitted)))]
	return admitted
}

// prune forgets gateways that name nothing and whose tokens are back, so that leaving and rejoining
// gains no tokens.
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
