package netstack

import (
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
)

// gVisor calls the two handlers below for a packet that has passed the ACL and that no socket takes. If they report
// false, it answers with a reset or with "port unreachable".

func (s *Stack) unclaimedTCP(id stack.TransportEndpointID, pkt *stack.PacketBuffer) bool {
	segment := header.TCP(pkt.TransportHeader().Slice())
	opens := segment.Flags()&(header.TCPFlagSyn|header.TCPFlagAck|header.TCPFlagRst) == header.TCPFlagSyn
	return opens && s.rejectUnused(id, pkt)
}

func (s *Stack) unclaimedUDP(id stack.TransportEndpointID, pkt *stack.PacketBuffer) bool {
	return s.rejectUnused(id, pkt)
}

// rejectUnused answers "host unreachable" for an address of an announced prefix that is not in use, as the
// router of a LAN does, and reports whether it did.
func (s *Stack) rejectUnused(id stack.TransportEndpointID, pkt *stack.PacketBuffer) bool {
	to := netipAddr(id.LocalAddress)
	if s.local.Load().inUse(to) {
		return false
	}
	// An ICMP error is not sent again.
	if to.Is4() {
		_ = s.stack.NetworkProtocolInstance(ipv4.ProtocolNumber).(stack.RejectIPv4WithHandler).SendRejectionError(pkt, stack.RejectIPv4WithICMPHostUnreachable, true)
	} else {
		_ = s.stack.NetworkProtocolInstance(ipv6.ProtocolNumber).(stack.RejectIPv6WithHandler).SendRejectionError(pkt, stack.RejectIPv6WithICMPAddrUnreachable, true)
	}
	return true
}
