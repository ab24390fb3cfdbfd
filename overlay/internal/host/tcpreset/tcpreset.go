// Package tcpreset probes and resets TCP connections that this host forwards, in the name of their remote end.
//
// A host accepts only a reset with its exact next sequence number (RFC 5961, section 3.2), and conntrack does not tell that
// number. But a host answers any SYN of an open connection with a challenge ACK (section 4.2), which has the number.
// To reset a connection, the package therefore sends a SYN to the local end, captures the challenge ACK, and sends a reset
// with the number from that ACK.
//
// The segments leave through a raw socket with the addresses that the remote end uses. They match the conntrack entry of
// their connection, so the kernel applies its NAT. Everything happens in the network namespace of the calling thread.
package tcpreset

import (
	"math/rand/v2"
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"
)

// Ends are the two ends of a connection. The local end is this host or a host behind it.
type Ends struct{ Local, Remote netip.AddrPort }

// Reversed returns the ends as the remote end names them.
func (e Ends) Reversed() Ends { return Ends{Local: e.Remote, Remote: e.Local} }

// Connection is a TCP connection with a conntrack entry.
type Connection struct {
	// Outer is how the remote end sees the connection, and Inner is how the local end sees it. NAT makes them differ.
	Outer, Inner Ends
	// Inbound says that the remote end has opened the connection.
	Inbound bool
}

// challenge returns the segment that provokes a challenge ACK. Conntrack lets a SYN pass only from the initiator of an
// established connection, and a SYN-ACK from the responder (tcp_conntracks in net/netfilter/nf_conntrack_proto_tcp.c).
func (c Connection) challenge() []byte {
	if c.Inbound {
		return c.segment(header.TCPFlagSyn, rand.Uint32())
	}
	return c.segment(header.TCPFlagSyn|header.TCPFlagAck, rand.Uint32())
}

// segment returns an IP packet from the remote end.
func (c Connection) segment(flags header.TCPFlags, sequence uint32) []byte {
	return Segment(c.Outer.Remote, c.Outer.Local, flags, sequence)
}

// Segment returns an IP packet with a TCP segment that has no options and no data.
func Segment(source, destination netip.AddrPort, flags header.TCPFlags, sequence uint32) []byte {
	const hopLimit = 64
	from := tcpip.AddrFromSlice(source.Addr().AsSlice())
	to := tcpip.AddrFromSlice(destination.Addr().AsSlice())
	tcp := make(header.TCP, header.TCPMinimumSize)
	tcp.Encode(&header.TCPFields{
		SrcPort:    source.Port(),
		DstPort:    destination.Port(),
		SeqNum:     sequence,
		DataOffset: header.TCPMinimumSize,
		Flags:      flags,
	})
	tcp.SetChecksum(^checksum.Checksum(tcp, header.PseudoHeaderChecksum(header.TCPProtocolNumber, from, to, header.TCPMinimumSize)))
	if destination.Addr().Is6() {
		ip := make(header.IPv6, header.IPv6MinimumSize)
		ip.Encode(&header.IPv6Fields{
			PayloadLength:     header.TCPMinimumSize,
			TransportProtocol: header.TCPProtocolNumber,
			HopLimit:          hopLimit,
			SrcAddr:           from,
			DstAddr:           to,
		})
		return append(ip, tcp...)
	}
	ip := make(header.IPv4, header.IPv4MinimumSize)
	ip.Encode(&header.IPv4Fields{
		TotalLength: header.IPv4MinimumSize + header.TCPMinimumSize,
		Protocol:    uint8(header.TCPProtocolNumber),
		TTL:         hopLimit,
		SrcAddr:     from,
		DstAddr:     to,
	})
	ip.SetChecksum(^ip.CalculateChecksum())
	return append(ip, tcp...)
}

// parseACK reads the headers of an IP packet from a local end, and returns the connection and the acknowledgement number.
// It returns false unless the packet is a TCP segment with ACK and without RST.
func parseACK(b []byte) (ends Ends, acknowledged uint32, ok bool) {
	var from, to tcpip.Address
	var tcp header.TCP
	switch v4, v6 := header.IPv4(b), header.IPv6(b); {
	case len(b) < header.IPv4MinimumSize: // tcp stays empty, as for any other protocol
	case header.IPVersion(b) == header.IPv4Version && v4.TransportProtocol() == header.TCPProtocolNumber && v4.FragmentOffset() == 0:
		from, to = v4.SourceAddress(), v4.DestinationAddress()
		tcp = b[min(len(b), int(v4.HeaderLength())):]
	case header.IPVersion(b) == header.IPv6Version && len(b) >= header.IPv6MinimumSize && v6.NextHeader() == uint8(header.TCPProtocolNumber):
		from, to = v6.SourceAddress(), v6.DestinationAddress()
		tcp = b[header.IPv6MinimumSize:]
	}
	if len(tcp) < header.TCPMinimumSize || tcp.Flags()&(header.TCPFlagAck|header.TCPFlagRst) != header.TCPFlagAck {
		return Ends{}, 0, false
	}
	local, _ := netip.AddrFromSlice(from.AsSlice())
	remote, _ := netip.AddrFromSlice(to.AsSlice())
	return Ends{netip.AddrPortFrom(local, tcp.SourcePort()), netip.AddrPortFrom(remote, tcp.DestinationPort())}, tcp.AckNumber(), true
}
