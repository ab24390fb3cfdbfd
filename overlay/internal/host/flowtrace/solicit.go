package flowtrace

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Solicit tests whether hosts are present in their LANs. For each Host it sends an ARP request or a neighbour solicitation
// for the address Hop, from this gateway's address Own, on the interface Link. A host answers such a request even if its
// firewall drops other packets.
//
// The result says for each Link whether any host has answered within roundTime. It lacks the links that are not Ethernet.
func Solicit(ctx context.Context, hosts []Host) (answered map[string]bool, _ error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	c, err := captureNeighbours()
	if err != nil {
		return nil, err
	}
	defer c.close()
	answered = make(map[string]bool)
	for _, link := range links {
		for _, h := range hosts {
			isEthernet := len(link.HardwareAddr) == len(h.MAC)
			if h.Link == link.Name && isEthernet {
				answered[h.Link] = false
				to, request := solicitation(link.HardwareAddr, h.Own, h.Hop)
				c.send(link.Index, to, request)
			}
		}
	}
	pending := func(h Host) bool { return !answered[h.Link] }
	for range int(roundTime / Interval) {
		if !slices.ContainsFunc(hosts, pending) || !loop.Sleep(ctx, Interval) {
			break
		}
		for f := range c.frames {
			if f.sentByOneOf(links) {
				continue // another interface of this host is in the same LAN
			}
			sender, requester := f.neighbourReply()
			for _, h := range hosts {
				if h.Hop == sender && h.Own == requester {
					answered[h.Link] = true
				}
			}
		}
	}
	return answered, ctx.Err()
}

// sentByOneOf reports whether the source MAC address of the frame belongs to one of the interfaces.
func (f frame) sentByOneOf(links []net.Interface) bool {
	return slices.ContainsFunc(links, func(i net.Interface) bool { return slices.Equal([]byte(i.HardwareAddr), f.from[:]) })
}

// solicitation returns a destination MAC address, and an ARP request (RFC 826) or a neighbour solicitation (RFC 4861,
// section 4.3) for target. mac and own are the addresses of the requester.
func solicitation(mac net.HardwareAddr, own, target netip.Addr) (hostnet.MAC, []byte) {
	if target.Is4() {
		broadcast := hostnet.MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
		arpHeader := []byte{0, 1, 8, 0, 6, 4, 0, 1} // Ethernet, IPv4, the sizes of their addresses, and the operation "request"
		return broadcast, slices.Concat(arpHeader, mac, own.AsSlice(), make([]byte, len(mac)), target.AsSlice())
	}
	source := tcpip.AddrFrom16(own.As16())
	group := header.SolicitedNodeAddr(tcpip.AddrFrom16(target.As16()))
	sourceOption := slices.Concat([]byte{1, 1}, mac) // the option "source link-layer address", of 8 bytes
	icmp := header.ICMPv6(slices.Concat(make([]byte, header.ICMPv6MinimumSize), target.AsSlice(), sourceOption))
	icmp.SetType(header.ICMPv6NeighborSolicit)
	icmp.SetChecksum(header.ICMPv6Checksum(header.ICMPv6ChecksumParams{Header: icmp, Src: source, Dst: group}))
	ip := make(header.IPv6, header6)
	ip.Encode(&header.IPv6Fields{
		PayloadLength: uint16(len(icmp)), TransportProtocol: header.ICMPv6ProtocolNumber, HopLimit: header.NDPHopLimit,
		SrcAddr: source, DstAddr: group,
	})
	return hostnet.MAC([]byte(header.EthernetAddressFromMulticastIPv6Address(group))), append(ip, icmp...)
}

// The operation of an ARP reply, and the ICMPv6 type of a neighbour advertisement.
const (
	arpReply               = 2
	neighbourAdvertisement = 136
)

// These are offsets in an ARP packet for IPv4 over Ethernet (RFC 826).
const (
	arpOperation = 7 // the low byte
	arpSenderMAC = 8
	arpSenderIP  = 14
	arpTargetIP  = 24
)

// neighbourReply parses an ARP reply or a neighbour advertisement from captureNeighbours. sender is the address that the
// reply resolves, and requester is the address that has asked. It returns zero values if the frame is no incoming reply.
func (f frame) neighbourReply() (sender, requester netip.Addr) {
	// These are the offsets of the IPv6 destination address, and of the target address of a neighbour advertisement.
	const destination, target = 24, header6 + header.ICMPv6MinimumSize
	switch {
	case f.outgoing: // not a reply to this host
	case f.arp && len(f.data) >= arpSize && f.data[arpOperation] == arpReply:
		return netip.AddrFrom4([4]byte(f.data[arpSenderIP:])), netip.AddrFrom4([4]byte(f.data[arpTargetIP:]))
	case !f.arp && len(f.data) >= target+header.IPv6AddressSize:
		return netip.AddrFrom16([16]byte(f.data[target:])), netip.AddrFrom16([16]byte(f.data[destination:]))
	}
	return sender, requester
}
