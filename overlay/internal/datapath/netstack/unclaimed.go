package netstack

import (
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
)

// gVisor calls the two handlers below for a packet that has passed the ACL and that no socket takes. If they report
// false, it answers with a reset or with "port unreachable".

// unclaimedTCP passes a SYN to the LAN proxy, or rejects a SYN for an unused address.
func (s *Stack) unclaimedTCP(id stack.TransportEndpointID, pkt *stack.PacketBuffer) bool {
	segment := header.TCP(pkt.TransportHeader().Slice())
	isSYN := segment.Flags()&(header.TCPFlagSyn|header.TCPFlagAck|header.TCPFlagRst) == header.TCPFlagSyn
	if lan := s.lan.Load(); isSYN && lan.serves(id) {
		return lan.handleSYN(id, pkt)
	}
	return isSYN && s.rejectUnused(id, pkt)
}

// unclaimedUDP passes a datagram to the LAN proxy, or rejects a datagram for an unused address.
func (s *Stack) unclaimedUDP(id stack.TransportEndpointID, pkt *stack.PacketBuffer) bool {
	if lan := s.lan.Load(); lan.serves(id) {
		return lan.handleDatagram(id, pkt)
	}
	return s.rejectUnused(id, pkt)
}

// rejectUnused answers "host unreachable" for an address of an announced prefix that is not in use, as the
// router of a LAN does, and reports whether it did.
func (s *Stack) rejectUnused(id stack.TransportEndpointID, pkt *stack.PacketBuffer) bool {
	unused := !s.local.Load().inUse(netipAddr(id.LocalAddress))
	if unused {
		s.rejectHost(pkt)
	}
	return unused
}

func (s *Stack) rejectHost(pkt *stack.PacketBuffer) {
	s.reject(pkt, stack.RejectIPv4WithICMPHostUnreachable, stack.RejectIPv6WithICMPAddrUnreachable)
}

func (s *Stack) rejectPort(pkt *stack.PacketBuffer) {
	s.reject(pkt, stack.RejectIPv4WithICMPPortUnreachable, stack.RejectIPv6WithICMPPortUnreachable)
}

// reject answers a packet with an ICMP error. A failure is ignored, because ICMP errors are not retransmitted.
func (s *Stack) reject(pkt *stack.PacketBuffer, v4 stack.RejectIPv4WithICMPType, v6 stack.RejectIPv6WithICMPType) {
	if pkt.NetworkProtocolNumber == ipv4.ProtocolNumber {
		_ = s.stack.NetworkProtocolInstance(ipv4.ProtocolNumber).(stack.RejectIPv4WithHandler).SendRejectionError(pkt, v4, stack.Input)
	} else {
		_ = s.stack.NetworkProtocolInstance(ipv6.ProtocolNumber).(stack.RejectIPv6WithHandler).SendRejectionError(pkt, v6, stack.Input)
	}
}
