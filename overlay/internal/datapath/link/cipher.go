package link

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// updateCipherLocked derives the use of AES-256-GCM from a peer's record, if the peer's current run has signed that record.
// After a restart, the peer may have another CPU, setting or release, and its new record may arrive much later.
func (p *Port) updateCipherLocked(pe *peer) {
	current := pe.currentBootLocked()
	isOfThisRun := current != nil && current.boot == pe.public.Boot
	pe.endpoint.relaysAES.Store(isOfThisRun)
	avoided := current != nil && current.avoidsAES
	pe.avoidsAES.Store(avoided)
	offered := pe.public.AES && p.aes && !avoided
	pe.offersAES.Store(offered)
	pe.endpoint.aes.Store(isOfThisRun && offered)
}

// A filter may know WireGuard's four types and drop the fifth. So each probe in dataFrame follows copies in aesFrame,
// and its reply follows their replies. Replies in dataFrame that keep arriving alone show such a filter in either direction.
const (
	aesCopies = 3           // a single copy could be lost by chance
	aesTests  = 4           // at 25 % loss in each direction, so many replies in a row arrive alone once in 20,000 tests
	aesLead   = time.Second // how long before a reply in dataFrame the replies to the copies may arrive
)

// lacksAESReply reports whether a reply in dataFrame has arrived alone.
func (pe *peer) lacksAESReply() bool {
	return pe.endpoint.aes.Load() && time.Since(time.Unix(0, pe.lastAESReply.Load())) >= aesLead
}

// avoidAES returns to WireGuard's own cipher for a peer, until either gateway restarts.
func (p *Port) avoidAES(pe *peer) {
	p.mu.Lock()
	current := pe.currentBootLocked()
	usesAES := current != nil && pe.endpoint.aes.Load()
	if usesAES {
		current.avoidsAES = true
		p.updateCipherLocked(pe)
	}
	p.mu.Unlock()
	if !usesAES {
		return
	}
	p.log.Warn("a filter drops AES-256-GCM, so the pair uses ChaCha20-Poly1305", "peer", pe.id,
		"fix", "set cipher: chacha20-poly1305 on the gateway behind the filter")
	if h := p.handler.Load(); h != nil {
		(*h).OnAESFilter(pe.id)
	}
}

// UsesAES reports whether the device should encrypt the peer's packets with AES-256-GCM now.
func (e *Endpoint) UsesAES() bool {
	if !e.aes.Load() {
		return false
	}
	if r := e.path.Load(); r != nil {
		if through, isRelayed := r.endpoint.(*relayed); isRelayed {
			relay := e.port.peer(through.relay)
			return relay != nil && relay.endpoint.relaysAES.Load()
		}
	}
	return true
}

// UsesAES is Endpoint.UsesAES for a peer. Safe for concurrent use.
func (p *Port) UsesAES(id trust.GatewayID) bool {
	pe := p.peer(id)
	return pe != nil && pe.endpoint.UsesAES()
}
