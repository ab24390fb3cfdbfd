package link

import "github.com/planetmesh/planetmesh/overlay/internal/model/trust"

// SendDelayProbe probes a peer on the path of its packets; the reply goes to the handler. The probe measures the
// underlay, so impairments do not hold it. Without a path nothing is sent. Safe for concurrent use.
func (p *Port) SendDelayProbe(peer trust.GatewayID, challenge [16]byte) {
	pe := p.peer(peer)
	if pe == nil {
		return
	}
	r := pe.endpoint.path.Load()
	if r == nil {
		return
	}
	pk := packets.Get().(*packet)
	defer packets.Put(pk)
	b := pk.data[:ProbeSize]
	clear(b)
	p.sealProbe(b, pe.sendKeys(), kindProbe, &Probe{Challenge: challenge, Boot: p.own.Boot})
	_ = p.write(pk, b, r.endpoint, &p.counters.probesSent) // write counts a failure
}

// Bytes that the underlay adds to a datagram. An Ethernet header is included, as in the rates of tc(8).
const (
	overheadV4 = 14 + 20 + 8
	overheadV6 = 14 + 40 + 8
	// overheadTLS is about that of TCP with timestamps over IPv6, a TLS record and a length.
	overheadTLS = 14 + 40 + 32 + 22 + 2
)

// Overhead is how many bytes the path adds to a WireGuard message. The leg to a relay counts as IPv6.
func (e *Endpoint) Overhead() int {
	switch r := e.path.Load(); {
	case r == nil || r.path.Name().Addr().Is4():
		return overheadV4
	case r.path.IsRelayed():
		return overheadV6 + RelayOverhead
	case r.path.IsTLS():
		return overheadTLS
	}
	return overheadV6
}
