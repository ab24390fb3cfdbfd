package link

import (
	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// demux sorts a received batch in place, so that only WireGuard packets remain for the caller.
//
// It handles the mesh's own datagrams, and removes them by setting their size to zero. A WireGuard packet that came
// through a relay stays, without the relay header. The last fragment of a packet is replaced by the reassembled packet.
func (p *Port) demux(bufs [][]byte, sizes []int, eps []conn.Endpoint) {
	var e *relayBatch // the state for the relayed datagrams of this batch; nil until the first one
	for i, size := range sizes {
		b := bufs[i][:size]
		if isWireGuard(b) {
			if p.isFramedProbe(b) { // a probe that imitates a WireGuard message (framed.go)
				sizes[i] = 0
				p.receiveProbe(b[framedAt:framedEnd], frame(b[0]), eps[i])
			}
			continue
		}
		sizes[i] = 0
		switch {
		case size == 0, size == 1 && b[0] == keepalive: // ignored
		case b[0] == typeFragment:
			sizes[i] = p.reassemble(b, bufs[i])
		case isRelayed(b):
			if e == nil {
				e = relayBatches.Get().(*relayBatch)
			}
			if n, from := p.receiveRelayed(e, b, udp.TOSOf(eps[i])); n > 0 {
				if b[0] == typeFragment { // receiveRelayed has moved the inner datagram to the start of b
					n = p.reassemble(b[:n], bufs[i])
				}
				sizes[i] = n
				eps[i] = from
			}
		default:
			p.receiveControl(b, eps[i])
		}
	}
	if e != nil {
		e.queueCollected() // the data that this gateway relays for others
		e.recycle()
	}
	if !p.ecn {
		p.dropMarked(sizes, eps)
	}
}

// dropMarked removes the packets with a CE mark from a batch. The device would lose the mark, so the drop signals the congestion.
func (p *Port) dropMarked(sizes []int, eps []conn.Endpoint) {
	for i, size := range sizes {
		if size > 0 && udp.TOSOf(eps[i])&udp.ECNMask == udp.CE {
			sizes[i] = 0
			p.counters.congestionMark.Add(1)
		}
	}
}

// checkHeader checks a datagram whose mesh tag covers only its header of n bytes. It reports whether the datagram has a
// payload, the correct tag and the known version. Otherwise it counts the reason.
func (p *Port) checkHeader(b []byte, n int) bool {
	switch c := &p.counters; {
	case len(b) <= n:
		c.short.Add(1)
	case !p.tags.verify(b[:n]):
		c.tag.Add(1)
	case b[1] != version:
		c.version.Add(1)
	default:
		return true
	}
	return false
}

// receiveControl checks a probe, a gossip datagram or a stream carrier, and dispatches it by type. The tag is checked
// before anything that costs more than a length check.
func (p *Port) receiveControl(b []byte, from conn.Endpoint) {
	c := &p.counters
	switch {
	case len(b) < headerLen:
		c.short.Add(1)
	case len(b) > MaxDatagram && (b[0] != typeProbe || len(b) > MaxProbe): // only MTU probes may be longer
		c.oversize.Add(1)
	case !p.tags.verify(b):
		c.tag.Add(1)
	case b[1] != version:
		c.version.Add(1)
	case b[0] == typeProbe:
		p.receiveProbe(b, unframed, from)
	case b[0] == typeGossip:
		p.receiveGossip(b)
	case b[0] == typeStream:
		p.stream.push(b[headerLen:], from)
	default:
		c.typ.Add(1)
	}
}
