package egress

import "hash/maphash"

// hasPorts reports whether a transport header begins with two ports: TCP, UDP, DCCP, SCTP and UDP-Lite.
func hasPorts(protocol byte) bool {
	return protocol == 6 || protocol == 17 || protocol == 33 || protocol == 132 || protocol == 136
}

// FlowHash is a keyed hash of the addresses, protocol and ports of an IP packet
// (RFC 8290, section 4.1.1). All fragments of a packet get one hash, without ports.
func FlowHash(seed maphash.Seed, b []byte) uint32 {
	var key [1 + 32 + 4]byte          // the protocol, two addresses and two ports
	transport := 40                   // the offset of the transport header; 40 in IPv6
	if len(b) >= 20 && b[0]>>4 == 4 { // IPv4
		key[0] = b[9]
		transport = int(b[0]&0x0f) * 4
		copy(key[1:], b[12:20])
		isFragment := (b[6]&0x3f)|b[7] != 0 // More Fragments is set, or the fragment offset is not zero
		if isFragment {
			transport = len(b) // leaves the ports out
		}
	} else if len(b) >= 40 { // IPv6
		key[0] = b[6]
		copy(key[1:], b[8:40])
	}
	if hasPorts(key[0]) && len(b) >= transport+4 {
		copy(key[33:], b[transport:])
	}
	return uint32(maphash.Bytes(seed, key[:]))
}
