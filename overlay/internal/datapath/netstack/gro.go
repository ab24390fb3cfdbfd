package netstack

import (
	"bytes"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip/header"
)

// coalesce does generic receive offload (GRO): it returns a copy of the first packet of bufs, merged with the
// n-1 following ones that continue its TCP stream. If n > 1, their checksums are verified, and that of the
// result means nothing.
//
// gVisor's own GRO (pkg/tcpip/stack/gro) needs a packet buffer for each segment, and its verdict on
// checksums is lost on the way through the interface.
func coalesce(bufs [][]byte, offset int) (packet buffer.Buffer, n int) {
	first := bufs[0][offset:]
	network, headers, ok := dataSegment(first)
	size, last := len(first), first
	for n = 1; ok && n < len(bufs); n++ {
		b := bufs[n][offset:]
		if size+len(b)-headers > maxPacket || !continues(last, b, network, headers) ||
			n == 1 && !intact(first, network) || !intact(b, network) {
			break
		}
		size, last = size+len(b)-headers, b
	}
	if n == 1 {
		return buffer.MakeWithData(first), 1
	}
	setLength(first, size)
	header.TCP(first[network:]).SetFlags(uint8(header.TCP(last[network:]).Flags()))
	// The headers get a view of their own: gVisor copies a shared view whenever it reads one (PullUp in pkg/buffer).
	payload := buffer.NewView(size - headers)
	for _, b := range bufs[:n] {
		_, _ = payload.Write(b[offset+headers:]) // never fails
	}
	packet = buffer.MakeWithData(first[:headers])
	packet.Merge(new(buffer.MakeWithView(payload)))
	return packet, n
}

// dataSegment returns the length of the IP header and of both headers, if a packet is a TCP segment with data, ACK
// and no other flag than PSH.
func dataSegment(packet []byte) (network, headers int, ok bool) {
	if network, ok = tcpStart(packet); !ok || len(packet) < network+header.TCPMinimumSize {
		return 0, 0, false
	}
	segment := header.TCP(packet[network:])
	headers = network + int(segment.DataOffset())
	return network, headers, segment.Flags()&^header.TCPFlagPsh == header.TCPFlagAck && headers >= network+header.TCPMinimumSize && headers < len(packet)
}

// tcpStart returns where the TCP segment of a whole packet begins.
func tcpStart(packet []byte) (int, bool) {
	if ip := header.IPv4(packet); ip.IsValid(len(packet)) {
		return int(ip.HeaderLength()), int(ip.TotalLength()) == len(packet) &&
			ip.TransportProtocol() == header.TCPProtocolNumber && !ip.More() && ip.FragmentOffset() == 0
	}
	ip := header.IPv6(packet)
	return header.IPv6MinimumSize, ip.IsValid(len(packet)) && header.IPv6MinimumSize+int(ip.PayloadLength()) == len(packet) &&
		ip.TransportProtocol() == header.TCPProtocolNumber
}

// continues reports whether b is the segment after a. Their headers may differ in lengths, checksums, the IPv4
// identification, the sequence number and PSH.
func continues(a, b []byte, network, headers int) bool {
	if n, h, ok := dataSegment(b); !ok || n != network || h != headers {
		return false
	}
	same := func(from, to int) bool { return bytes.Equal(a[from:to], b[from:to]) }
	if header.IPVersion(a) == header.IPv4Version {
		if !same(0, 2) || !same(6, 10) || !same(12, network) {
			return false
		}
	} else if !same(0, 4) || !same(6, network) {
		return false
	}
	before, after := header.TCP(a[network:]), header.TCP(b[network:])
	return after.SequenceNumber() == before.SequenceNumber()+uint32(len(a)-headers) && // below maxPacket
		same(network, network+header.TCPSeqNumOffset) && after.AckNumber() == before.AckNumber() && after.WindowSize() == before.WindowSize() &&
		same(network+header.TCPMinimumSize, headers)
}

// intact verifies the checksums of a TCP packet. WireGuard does not protect it on the LAN that it came from.
func intact(packet []byte, network int) bool {
	return (header.IPVersion(packet) == header.IPv6Version || header.IPv4(packet).IsChecksumValid()) && tcpSum(packet, network) == 0xffff
}
