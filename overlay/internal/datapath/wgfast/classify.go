package wgfast

import (
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// sameFlow compares the headers of two IP packets. If it reports true, the packets have the same egress.FlowHash and
// trafficClass. It may report false for packets of one flow, such as short packets or packets with IPv4 options.
func sameFlow(a, b []byte) bool {
	switch {
	case len(a) < ipv6Header+portsSize || len(b) < ipv6Header+portsSize:
		return false
	case a[0] == ipv4WithoutOptions:
		return [2]byte(a) == [2]byte(b) && // version, header length and TOS
			[4]byte(a[ipv4Flags:]) == [4]byte(b[ipv4Flags:]) && // flags, fragment offset, TTL and protocol
			[12]byte(a[ipv4Source:]) == [12]byte(b[ipv4Source:]) // addresses and ports
	}
	return a[0]>>4 == 6 &&
		[4]byte(a) == [4]byte(b) && // version, traffic class and flow label
		[38]byte(a[ipv6NextHeader:]) == [38]byte(b[ipv6NextHeader:]) // next header, hop limit, addresses and ports
}

// trafficClass is the TOS byte or the traffic class of an IP packet.
func trafficClass(b []byte) byte {
	if b[0]>>4 == 4 {
		return b[1]
	}
	return b[0]<<4 | b[1]>>4
}

// setCE marks an ECN-capable IP packet with Congestion Experienced (RFC 3168, section 5).
func setCE(b []byte) { decapsulateECN(b, udp.CE) }
