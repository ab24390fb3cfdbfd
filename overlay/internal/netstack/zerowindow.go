package netstack

import (
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip/header"
)

// windowUnit is the step in which gVisor offers its receive window with the
// largest receive buffer (4 MiB): pkg/tcpip/transport/tcp, FindWndScale.
const windowUnit = 1 << 7

// zeroWindowFix finds segments whose ACK gVisor would drop together with their data.
//
// gVisor rounds its window down, and so may shrink it by up to one unit. A last small segment in
// flight is then rejected for as long as the window is zero, and its ACK with it
// (pkg/tcpip/transport/tcp, receiver.handleRcvdSegment; RFC 9293 section 3.10.7.4 wants it processed).
// A service that reads again only after it has written would deadlock: its writes wait for that ACK.
// Later versions of gVisor do not shrink the window; they need a newer Go.
type zeroWindowFix struct {
	last atomic.Uint64 // ports and sequence number of the last small segment
}

// acknowledgement returns the packet without its data if it carries a small
// segment that came twice in a row, and else nil. gVisor accepts that one
// whatever the window is. Segments that come once are left alone, because a
// second acknowledgement of the same data looks like a loss.
func (p *zeroWindowFix) acknowledgement(packet []byte) []byte {
	network, ok := tcpStart(packet)
	if !ok {
		return nil
	}
	segment := header.TCP(packet[network:])
	if len(segment) < header.TCPMinimumSize || segment.Flags()&^header.TCPFlagPsh != header.TCPFlagAck {
		return nil
	}
	offset := int(segment.DataOffset())
	data := len(segment) - offset
	if offset < header.TCPMinimumSize || data <= 0 || data >= windowUnit {
		return nil
	}
	this := uint64(segment.SourcePort())<<48 | uint64(segment.DestinationPort())<<32 | uint64(segment.SequenceNumber())
	if p.last.Swap(this) != this {
		return nil
	}
	return withoutData(packet[:network+offset], network)
}

// tcpStart returns where the TCP segment of a whole packet begins.
func tcpStart(packet []byte) (int, bool) {
	switch packet[0] >> 4 {
	case 4:
		ip := header.IPv4(packet)
		ok := ip.IsValid(len(packet)) && int(ip.TotalLength()) == len(packet) &&
			ip.TransportProtocol() == header.TCPProtocolNumber && !ip.More() && ip.FragmentOffset() == 0
		if !ok {
			return 0, false
		}
		return int(ip.HeaderLength()), true
	case 6:
		ip := header.IPv6(packet)
		ok := ip.IsValid(len(packet)) && header.IPv6MinimumSize+int(ip.PayloadLength()) == len(packet) &&
			ip.TransportProtocol() == header.TCPProtocolNumber
		return header.IPv6MinimumSize, ok
	default:
		return 0, false
	}
}

// withoutData returns a copy of the headers with lengths and checksums that fit.
func withoutData(headers []byte, network int) []byte {
	packet := append([]byte(nil), headers...)
	segment := header.TCP(packet[network:])
	var ip header.Network
	if packet[0]>>4 == 4 {
		ip4 := header.IPv4(packet)
		ip4.SetTotalLength(uint16(len(packet)))
		ip4.SetChecksum(0)
		ip4.SetChecksum(^ip4.CalculateChecksum())
		ip = ip4
	} else {
		ip6 := header.IPv6(packet)
		ip6.SetPayloadLength(uint16(len(segment)))
		ip = ip6
	}
	segment.SetChecksum(0)
	segment.SetChecksum(^segment.CalculateChecksum(header.PseudoHeaderChecksum(
		header.TCPProtocolNumber, ip.SourceAddress(), ip.DestinationAddress(), uint16(len(segment)))))
	return packet
}
