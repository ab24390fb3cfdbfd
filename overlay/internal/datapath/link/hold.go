package link

import (
	"crypto/rand"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Holder is the impairment hook: it may take a probe, a reply or gossip for a peer, and send a copy
// later or never. measuring marks a probe that stands for the packets of hosts. It must not block.
type Holder func(peer trust.GatewayID, measuring bool, datagram []byte, send func([]byte)) bool

// Hold sets the Holder; nil removes it. Streams are never held, because they carry the request that
// ends an impairment.
func (p *Port) Hold(h *Holder) { p.holder.Store(h) }

func (p *Port) held(peer trust.GatewayID, measuring bool, b []byte, to conn.Endpoint, sent *atomic.Uint64) bool {
	h := p.holder.Load()
	return h != nil && (*h)(peer, measuring, b, func(b []byte) { _ = p.sent(p.sock.sendWhole(b, to), sent) }) // counted
}

// measuringMark begins the challenges of probes that measure for a recording.
const measuringMark = "feel"

// MeasuringChallenge is a fresh one for such a probe.
func MeasuringChallenge() (c [16]byte) {
	_, _ = rand.Read(c[copy(c[:], measuringMark):]) // never fails (crypto/rand)
	return c
}

func measures(c [16]byte) bool { return string(c[:len(measuringMark)]) == measuringMark }

// NeedMTU starts path MTU discovery for a peer, as a long packet would.
func (p *Port) NeedMTU(peer trust.GatewayID) {
	if pe := p.peer(peer); pe != nil {
		pe.endpoint.Sent(longPacket)
	}
}
