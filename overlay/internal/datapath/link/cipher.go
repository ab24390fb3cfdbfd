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
	offered := pe.public.AES && p.aes && (current == nil || !current.avoidsAES)
	pe.offersAES.Store(offered)
	pe.endpoint.aes.Store(isOfThisRun && offered)
}

// A filter may know WireGuard's four types and drop the fifth. So each probe in dataFrame follows copies in aesFrame,
// and its reply follows their replies. A probe or reply in dataFrame that arrives alone shows such a filter.
const (
	aesCopies = 3           // a single copy could be lost by chance
	aesLead   = time.Second // how long before a datagram in dataFrame its copies may arrive
)

// noteFrame takes the frame of an authenticated probe or reply. Behind a filter of AES, it returns to WireGuard's own
// cipher until either gateway restarts. The peer follows, because it gets no further copies.
func (p *Port) noteFrame(pe *peer, f frame) {
	if f == aesFrame {
		pe.lastAESFrame.Store(time.Now().UnixNano())
	}
	if f != dataFrame || time.Since(time.Unix(0, pe.lastAESFrame.Load())) < aesLead {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if current := pe.currentBootLocked(); current != nil && pe.endpoint.aes.Load() {
		current.avoidsAES = true
		p.updateCipherLocked(pe)
		p.log.Warn("a filter drops AES-256-GCM, so the pair uses ChaCha20-Poly1305", "peer", pe.id,
			"fix", "set cipher: chacha20-poly1305 on the gateway behind the filter")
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
