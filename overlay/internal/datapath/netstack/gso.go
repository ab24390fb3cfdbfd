package netstack

import (
	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
)

// segmenter copies a packet of gVisor into the buffers of the WireGuard device. It does generic segmentation
// offload (GSO): gVisor's TCP runs once for up to 64 KiB, and leaves segmentation and checksums to it.
type segmenter struct {
	pkt     *stack.PacketBuffer // nil: done
	headers []byte              // IP and TCP; empty if the packet is copied as it is
	network int                 // length of the IP header
	mss     int

	view *buffer.View // the one after unread
	// unread begins the left bytes of the payload that are not yet copied, after done segments.
	unread     []byte
	left, done int
}

// begin takes over a packet.
func (g *segmenter) begin(pkt *stack.PacketBuffer) {
	views, skip := pkt.AsViewList()
	*g = segmenter{pkt: pkt, headers: g.headers[:0], view: views.Front(), left: pkt.Size(), mss: pkt.Size()}
	if gso := pkt.GSOOptions; gso.NeedsCsum {
		g.headers = append(append(g.headers, pkt.NetworkHeader().Slice()...), pkt.TransportHeader().Slice()...)
		g.network = len(pkt.NetworkHeader().Slice())
		g.left -= len(g.headers)
		skip += len(g.headers)
		if gso.MSS > 0 { // zero during the handshake
			g.mss = int(gso.MSS)
		}
	}
	g.read(nil, skip)
}

func (g *segmenter) more() bool { return g.pkt != nil }

// next writes the next segment and returns its size. It drops one that does not fit, and returns 0.
func (g *segmenter) next(to []byte) int {
	payload := min(g.left, g.mss)
	size := len(g.headers) + payload
	if g.left -= payload; size > len(to) {
		size, g.left = 0, 0
	} else {
		g.read(to[copy(to, g.headers):], payload)
		if len(g.headers) > 0 {
			g.finish(to[:size])
		}
	}
	if g.done++; g.left == 0 {
		g.pkt.DecRef()
		g.pkt, g.view, g.unread = nil, nil, nil
	}
	return size
}

// read copies the next n bytes, or skips them if to is nil.
func (g *segmenter) read(to []byte, n int) {
	for n > 0 {
		if len(g.unread) == 0 {
			g.unread, g.view = g.view.AsSlice(), g.view.Next()
		}
		part := g.unread[:min(n, len(g.unread))]
		to, g.unread, n = to[copy(to, part):], g.unread[len(part):], n-len(part)
	}
}

// finish turns the headers of the whole packet into those of a segment.
func (g *segmenter) finish(packet []byte) {
	segment := header.TCP(packet[g.network:])
	segment.SetSequenceNumber(segment.SequenceNumber() + uint32(g.done*g.mss)) // below maxPacket
	if g.left > 0 {
		segment.SetFlags(uint8(segment.Flags() &^ (header.TCPFlagPsh | header.TCPFlagFin)))
	}
	if header.IPVersion(packet) == header.IPv4Version {
		ip := header.IPv4(packet)
		ip.SetID(ip.ID() + uint16(g.done)) // below maxPacket
	}
	setLength(packet, len(packet))
	setTCPChecksum(packet, g.network)
}

// setLength writes the size of an IP packet into its header.
func setLength(ipHeader []byte, size int) {
	if header.IPVersion(ipHeader) == header.IPv6Version {
		header.IPv6(ipHeader).SetPayloadLength(uint16(size - header.IPv6MinimumSize)) // at most maxPacket
		return
	}
	ip := header.IPv4(ipHeader)
	ip.SetTotalLength(uint16(size)) // at most maxPacket
	ip.SetChecksum(0)
	ip.SetChecksum(^ip.CalculateChecksum())
}

func setTCPChecksum(packet []byte, network int) {
	segment := header.TCP(packet[network:])
	segment.SetChecksum(0)
	segment.SetChecksum(^tcpSum(packet, network))
}

// tcpSum adds up the pseudo header and the segment that begins at network (RFC 9293, section 3.1).
func tcpSum(packet []byte, network int) uint16 {
	addresses := packet[12:20]
	if header.IPVersion(packet) == header.IPv6Version {
		addresses = packet[8:40]
	}
	pseudo := checksum.Combine(uint16(header.TCPProtocolNumber), uint16(len(packet)-network)) // at most maxPacket
	return checksum.Checksum(packet[network:], checksum.Checksum(addresses, pseudo))
}
