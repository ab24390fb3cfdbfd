package link

import (
	"slices"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// frame is the WireGuard message type that a probe imitates, or unframed.
//
// A framed probe has the header and the length of a WireGuard message, so that a firewall which filters
// WireGuard drops it too. Its reply has the same frame.
//
//	0      1         4                      132
//	+------+---------+----------------------+------------------------------------+
//	| type | 0, 0, 0 | probe or reply [128] | zeros: 16 for type 1, and else 12   |
//	+------+---------+----------------------+------------------------------------+
//
// Package fw has the same layout in the rule that keeps these datagrams from the kernel's WireGuard.
type frame byte

const (
	unframed       frame = 0
	handshakeFrame frame = 1 // a handshake initiation without a cookie (WireGuard paper, section 5.4.2)
	dataFrame      frame = typeTransport
	aesFrame       frame = udp.TypeTransportAES // see aesCopies

	framedAt  = 4
	framedEnd = framedAt + ProbeSize
)

// length returns the length of a datagram in this frame, or 0 if f is no frame.
func (f frame) length() int {
	switch f {
	case handshakeFrame:
		return 148
	case dataFrame, aesFrame:
		return 144
	case unframed:
	}
	return 0
}

// isFramedProbe reports whether b, which begins like a WireGuard message, is a framed probe or reply.
func (p *Port) isFramedProbe(b []byte) bool {
	return hasProbeFrame(b) && p.tags.verify(b[framedAt:framedEnd])
}

// hasProbeFrame reports whether b has the layout of a framed probe. It does not check the mesh tag.
func hasProbeFrame(b []byte) bool {
	return len(b) == frame(b[0]).length() &&
		b[framedAt] == typeProbe &&
		b[framedAt+1] == version &&
		[12]byte(b[framedEnd:]) == [12]byte{} // the padding
}

// SendFramedProbe sends a probe in the frame of a handshake initiation if handshake is set, and else in the frame of a
// transport message. Use it only for a validated address of a peer that supports framed probes.
func (p *Port) SendFramedProbe(id trust.GatewayID, to via.Path, challenge [16]byte, handshake bool) error {
	pe := p.peer(id)
	if pe == nil {
		return ErrUnknownPeer
	}
	frames := []frame{dataFrame}
	if handshake {
		frames = []frame{handshakeFrame}
	} else if pe.offersAES.Load() {
		frames = append(slices.Repeat([]frame{aesFrame}, aesCopies), dataFrame)
	}
	pr := &Probe{Challenge: challenge, Boot: p.own.Boot, AvoidsAES: pe.avoidsAES.Load()}
	endpoint := p.sources.forTraffic(p.sock, to.Name())
	for _, f := range frames {
		if err := p.sendInFrame(id, pe.sendKeys(), kindProbe, pr, f, endpoint, &p.counters.probesSent); err != nil {
			return err
		}
	}
	return nil
}

// sendInFrame sends a probe or a reply of ProbeSize bytes in frame f, which may be unframed. sent, if not nil, counts it.
func (p *Port) sendInFrame(
	id trust.GatewayID, keys *pairKeys, kind byte, pr *Probe, f frame, to conn.Endpoint, sent *atomic.Uint64,
) error {
	pk := packets.Get().(*packet)
	defer packets.Put(pk)
	b := pk.data[:ProbeSize]
	inner := pk.data[:ProbeSize]
	if f != unframed {
		b = pk.data[:f.length()]
		inner = pk.data[framedAt:framedEnd]
	}
	clear(b)
	b[0] = byte(f)
	p.sealProbe(inner, keys, kind, pr)
	if p.takenByHolder(id, measures(pr.Challenge), b, to, sent) {
		return nil
	}
	return p.write(pk, b, to, sent)
}
