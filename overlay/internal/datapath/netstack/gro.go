package netstack

import (
	"bytes"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip/header"
)

// coalesce does generic receive offload (GRO), so that gVisor's TCP runs once for many segments. It returns a copy of
// the first packet of bufs, merged with the following packets that continue its TCP stream. Each packet begins at offset
// in its buffer. n is the number of packets in the result. If n > 1, coalesce has verified their checksums, and the TCP
// checksum of the result is meaningless.
//
// gVisor's own GRO (pkg/tcpip/stack/gro) is not used. It needs a packet buffer for each segment, and the result of its
// checksum verification is lost on the way through the interface.
func coalesce(bufs [][]byte, offset int) (packet buffer.Buffer, n int) {
	first := bufs[0][offset:]
	network, headers, ok := dataSegment(first)
	size := len(first) // the length of the merged packet
	last := first
	for n = 1; ok && n < len(bufs); n++ {
		b := bufs[n][offset:]
		payloadSize := len(b) - headers
		if size+payloadSize > maxPacket || !continues(last, b, network, headers) {
			break
		}
		if n == 1 && !checksumsValid(first, network) { // The first packet is verified only if there is a packet to merge.
			break
		}
		if !checksumsValid(b, network) {
			break
		}
		size += payloadSize
		last = b
	}
	if n == 1 {
		return buffer.MakeWithData(first), 1
	}
	// The merged packet has the headers of the first packet, with the new length and with the last packet's PSH flag.
	setLength(first, size)
	header.TCP(first[network:]).SetFlags(uint8(header.TCP(last[network:]).Flags()))
	// The headers get a view (a piece of a gVisor buffer) of their own, apart from the payload. gVisor copies a shared
	// view whenever it reads from that view (PullUp in pkg/buffer).
	payload := buffer.NewView(size - headers)
	for _, b := range bufs[:n] {
		_, _ = payload.Write(b[offset+headers:]) // never fails
	}
	packet = buffer.MakeWithData(first[:headers])
	packet.Merge(new(buffer.MakeWithView(payload)))
	return packet, n
}

// dataSegment reports whether a packet is a TCP segment with data, ACK and no other flag than PSH. If so, network is
// the length of the IP header, and headers is the length of the IP and TCP headers together.
func dataSegment(packet []byte) (network, headers int, ok bool) {
	network, ok = tcpStart(packet)
	if !ok || len(packet) < network+header.TCPMinimumSize {
		return 0, 0, false
	}
	segment := header.TCP(packet[network:])
	headers = network + int(segment.DataOffset())
	onlyACK := segment.Flags()&^header.TCPFlagPsh == header.TCPFlagAck
	validOffset := headers >= network+header.TCPMinimumSize
	hasData := headers < len(packet)
	return network, headers, onlyACK && validOffset && hasData
}

// tcpStart returns the offset of the TCP header in an IP packet. It reports false for another protocol, for a fragment,
// and for a packet whose length differs from the length in its header.
func tcpStart(packet []byte) (int, bool) {
	if ip := header.IPv4(packet); ip.IsValid(len(packet)) {
		return int(ip.HeaderLength()), int(ip.TotalLength()) == len(packet) &&
			ip.TransportProtocol() == header.TCPProtocolNumber && !ip.More() && ip.FragmentOffset() == 0
	}
	ip := header.IPv6(packet)
	return header.IPv6MinimumSize, ip.IsValid(len(packet)) && header.IPv6MinimumSize+int(ip.PayloadLength()) == len(packet) &&
		ip.NextHeader() == uint8(header.TCPProtocolNumber)
}

// continues reports whether packet b has the TCP segment that follows the segment in packet a. network and headers are
// the results of dataSegment for a. The headers of the packets may differ in lengths, checksums, the IPv4
// identification, the sequence number and PSH.
func continues(a, b []byte, network, headers int) bool {
	if n, h, ok := dataSegment(b); !ok || n != network || h != headers {
		return false
	}
	same := func(from, to int) bool { return bytes.Equal(a[from:to], b[from:to]) }
	if header.IPVersion(a) == header.IPv4Version {
		// These ranges leave out the total length, the identification and the header checksum.
		if !same(0, 2) || !same(6, 10) || !same(12, network) {
			return false
		}
	} else if !same(0, 4) || !same(6, network) { // All of the IPv6 header but the payload length.
		return false
	}
	before, after := header.TCP(a[network:]), header.TCP(b[network:])
	return after.SequenceNumber() == before.SequenceNumber()+uint32(len(a)-headers) && // b begins where the payload of a ends
		same(network, network+header.TCPSeqNumOffset) && // the ports
		after.AckNumber() == before.AckNumber() &&
		after.WindowSize() == before.WindowSize() &&
		same(network+header.TCPMinimumSize, headers) // the options
}

// checksumsValid verifies the checksums of a TCP packet. WireGuard does not protect the packet on the LAN that it came from.
func checksumsValid(packet []byte, network int) bool {
	validIPHeader := header.IPVersion(packet) == header.IPv6Version || header.IPv4(packet).IsChecksumValid()
	return validIPHeader && tcpSum(packet, network) == 0xffff
}
