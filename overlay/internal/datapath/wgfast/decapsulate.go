package wgfast

import (
	"encoding/binary"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// decapsulateECN updates the ECN field of an IP packet by that of the outer header (RFC 6040, section
// 4.2). It reports false if the packet must be dropped: it was marked, and its sender would not see that.
func decapsulateECN(packet []byte, outer byte) bool {
	if outer != udp.CE && outer != udp.ECT1 {
		return true
	}
	v4, shift := packet[0]>>4 == 4, 4
	if v4 {
		shift = 0
	}
	switch inner := packet[1] >> shift & udp.ECNMask; inner {
	case udp.NotECT:
		return outer != udp.CE
	case udp.CE, outer:
		return true
	}
	before := binary.BigEndian.Uint16(packet)
	packet[1] = packet[1]&^(udp.ECNMask<<shift) | outer<<shift
	if v4 { // RFC 1624, equation 3
		sum := uint32(^binary.BigEndian.Uint16(packet[10:])) + uint32(^before) + uint32(binary.BigEndian.Uint16(packet))
		sum = sum>>16 + sum&0xffff
		binary.BigEndian.PutUint16(packet[10:], ^uint16(sum>>16+sum))
	}
	return true
}
