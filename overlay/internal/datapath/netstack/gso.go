package netstack

import (
	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
)

// segmenter copies a packet of gVisor into the buffers of the WireGuard device. It does generic segmentation
// offload (GSO): gVisor's TCP runs once for up to 64 KiB, and leaves segmentation and checksums to the segmenter.
// The caller calls begin for a packet, and then next for as long as more reports true.
type segmenter struct {
	pkt     *stack.PacketBuffer // nil after the last segment
	headers []byte              // the IP and TCP headers, which each segment repeats; empty if the packet is copied as it is
	network int                 // length of the IP header
	mss     int                 // the maximum payload of a segment

	// gVisor stores a packet as a list of views.
	view   *buffer.View // the next view to read
	unread []byte       // the rest of the current view
	left   int          // bytes of the payload that are not copied yet
	done   int          // the number of segments so far
}

// begin takes over a packet and its reference, and moves to the start of the payload.
func (g *segmenter) begin(pkt *stack.PacketBuffer) {
	// skip is the number of unused bytes before the packet. Without the offload, the whole packet is a single segment.
	views, skip := pkt.AsViewList()
	*g = segmenter{pkt: pkt, headers: g.headers[:0], view: views.Front(), left: pkt.Size(), mss: pkt.Size()}
	if gso := pkt.GSOOptions; gso.NeedsCsum { // gVisor has left the segmentation and the TCP checksum to this code.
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

// next writes the next segment and returns its size. If the segment does not fit, next drops the rest of the packet
// and returns 0.
func (g *segmenter) next(to []byte) int {
	payload := min(g.left, g.mss)
	size := len(g.headers) + payload
	g.left -= payload
	if size > len(to) {
		size = 0
		g.left = 0
	} else {
		copy(to, g.headers)
		g.read(to[len(g.headers):], payload)
		if len(g.headers) > 0 {
			g.finish(to[:size])
		}
	}
	g.done++
	if g.left == 0 {
		g.pkt.DecRef()
		g.pkt, g.view, g.unread = nil, nil, nil
	}
	return size
}

// read copies the next n bytes, or skips them if to is nil.
func (g *segmenter) read(to []byte, n int) {
	for n > 0 {
		if len(g.unread) == 0 {
			g.unread = g.view.AsSlice()
			g.view = g.view.Next()
		}
		part := g.unread[:min(n, len(g.unread))]
		copied := copy(to, part)
		to = to[copied:]
		g.unread = g.unread[len(part):]
		n -= len(part)
	}
}

// finish turns the headers of the whole packet into those of a segment.
func (g *segmenter) finish(packet []byte) {
	segment := header.TCP(packet[g.network:])
	segment.SetSequenceNumber(segment.SequenceNumber() + uint32(g.done*g.mss)) // The offset is below maxPacket.
	// Only the last segment keeps PSH and FIN.
	if g.left > 0 {
		segment.SetFlags(uint8(segment.Flags() &^ (header.TCPFlagPsh | header.TCPFlagFin)))
	}
	if header.IPVersion(packet) == header.IPv4Version {
		ip := header.IPv4(packet)
		ip.SetID(ip.ID() + uint16(g.done)) // The segments get consecutive IDs. done is below maxPacket, so it fits.
	}
	setLength(packet, len(packet))
	setTCPChecksum(packet, g.network)
}

// setLength writes the size of an IP packet into its header, and updates the header checksum of IPv4.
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
	addresses := packet[12:20] // the source and the destination address
	if header.IPVersion(packet) == header.IPv6Version {
		addresses = packet[8:40]
	}
	pseudo := checksum.Combine(uint16(header.TCPProtocolNumber), uint16(len(packet)-network)) // at most maxPacket
	return checksum.Checksum(packet[network:], checksum.Checksum(addresses, pseudo))
}
