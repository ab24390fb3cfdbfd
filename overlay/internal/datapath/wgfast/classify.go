package wgfast

import (
	"hash/maphash"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// hasPorts reports whether a transport header begins with two ports: TCP, UDP, DCCP, SCTP and UDP-Lite.
func hasPorts(protocol byte) bool {
	return protocol == 6 || protocol == 17 || protocol == 33 || protocol == 132 || protocol == 136
}

// flowHash is a keyed hash of the addresses, protocol and ports of an IP packet with a valid Destination
// (RFC 8290, section 4.1.1). All fragments of a packet get one hash, without ports.
func flowHash(seed maphash.Seed, b []byte) uint32 {
	var key [1 + 32 + 4]byte
	transport := ipv6Header
	if b[0]>>4 == 4 {
		key[0], transport = b[9], int(b[0]&0x0f)*4
		copy(key[1:], b[12:20])
		if b[6]&0x3f|b[7] != 0 {
			transport = len(b)
		}
	} else {
		key[0] = b[6]
		copy(key[1:], b[8:40])
	}
	if hasPorts(key[0]) && len(b) >= transport+4 {
		copy(key[33:], b[transport:])
	}
	return uint32(maphash.Bytes(seed, key[:])) //nolint:gosec // any 32 bits
}

// sameFlow reports true only for packets with the same flowHash and trafficClass.
func sameFlow(a, b []byte) bool {
	switch {
	case len(a) < ipv6Header+4 || len(b) < ipv6Header+4:
		return false
	case a[0] == 4<<4|ipv4Header/4:
		return [2]byte(a) == [2]byte(b) && [4]byte(a[6:]) == [4]byte(b[6:]) && [12]byte(a[12:]) == [12]byte(b[12:])
	}
	return a[0]>>4 == 6 && [4]byte(a) == [4]byte(b) && [38]byte(a[6:]) == [38]byte(b[6:])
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
