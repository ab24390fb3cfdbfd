package wgfast

import (
	"encoding/binary"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// decapsulateECN updates the ECN field of an IP packet from the ECN field of the outer header (RFC 6040, section
// 4.2). It reports false if the packet must be dropped, because the outer header has CE and the packet is not
// ECN-capable.
func decapsulateECN(packet []byte, outer byte) bool {
	// Only CE and ECT1 in the outer header can change the inner header.
	if outer != udp.CE && outer != udp.ECT1 {
		return true
	}
	v4 := packet[0]>>4 == 4
	shift := 4 // the position of the ECN field in the second byte of the header
	if v4 {
		shift = 0
	}
	switch inner := packet[1] >> shift & udp.ECNMask; inner {
	case udp.NotECT:
		return outer != udp.CE
	case udp.CE, outer: // the inner field stays as it is
		return true
	}
	before := binary.BigEndian.Uint16(packet)
	packet[1] = packet[1]&^(udp.ECNMask<<shift) | outer<<shift
	if v4 { // update the header checksum incrementally (RFC 1624, equation 3)
		checksum := binary.BigEndian.Uint16(packet[ipv4Checksum:])
		after := binary.BigEndian.Uint16(packet)
		sum := uint32(^checksum) + uint32(^before) + uint32(after)
		sum = sum>>16 + sum&0xffff
		binary.BigEndian.PutUint16(packet[ipv4Checksum:], ^uint16(sum>>16+sum))
	}
	return true
}
