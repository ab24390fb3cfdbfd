package link

import (
	"crypto/rand"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Holder is the impairment hook. The Port offers it each probe, reply and gossip datagram for a peer. If the Holder returns
// true, it has taken the datagram, and passes a copy to send later or never. measuring marks the probe of a latency
// measurement, which should experience the same impairment as the packets of hosts. A Holder must not block.
type Holder func(peer trust.GatewayID, measuring bool, datagram []byte, send func([]byte)) bool

// Hold sets the Holder; nil removes it. Streams are never held, because they carry the request that
// ends an impairment.
func (p *Port) Hold(h *Holder) { p.holder.Store(h) }

// takenByHolder offers a datagram to the Holder, and reports whether the Holder has taken it. The caller must then not send it.
func (p *Port) takenByHolder(peer trust.GatewayID, measuring bool, b []byte, to conn.Endpoint, sent *atomic.Uint64) bool {
	h := p.holder.Load()
	if h == nil {
		return false
	}
	send := func(b []byte) { _ = p.countSend(p.sock.sendWhole(b, to), sent) } // countSend counts a failure
	return (*h)(peer, measuring, b, send)
}

// measuringMark is the prefix of the challenge in a probe that measures a path for a recording.
const measuringMark = "feel"

// MeasuringChallenge returns a random challenge that marks its probe as measuring (see Holder).
func MeasuringChallenge() (c [16]byte) {
	n := copy(c[:], measuringMark)
	_, _ = rand.Read(c[n:]) // never fails (crypto/rand)
	return c
}

func measures(c [16]byte) bool { return string(c[:len(measuringMark)]) == measuringMark }

// NeedMTU starts path MTU discovery for a peer, as a long packet would.
func (p *Port) NeedMTU(peer trust.GatewayID) {
	if pe := p.peer(peer); pe != nil {
		pe.endpoint.Sent(longPacket)
	}
}
