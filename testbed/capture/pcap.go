//go:build linux

package capture

import (
	"encoding/binary"
	"time"

	"golang.org/x/sys/unix"
)

// Offsets and lengths of the IPv4 header (RFC 791, section 3.1).
const (
	lengthOffset   = 2
	protocolOffset = 9
	sourceOffset   = 12
	shortestHeader = 20
	longestHeaders = 64 // with all options, and the ports
)

// fileHeader begins a file of the pcap format, version 2.4, with times in microseconds (pcap-savefile(5)).
func fileHeader(snapLength int) []byte {
	const magic, version, linkTypeRaw = 0xa1b2c3d4, 4<<16 | 2, 101
	header, _ := binary.Append(nil, binary.LittleEndian, [6]uint32{magic, version, 0, 0, uint32(snapLength), linkTypeRaw}) // the size is fixed
	return header
}

// appendRecord appends the pcap record of a packet: the time, the captured length, the original length, and at most
// snapLength bytes. The kernel may have truncated packet, so the original length comes from the IPv4 header.
func appendRecord(b []byte, at time.Time, packet []byte, snapLength int) []byte {
	whole := max(len(packet), int(binary.BigEndian.Uint16(packet[lengthOffset:])))
	packet = packet[:min(len(packet), snapLength)]
	for _, field := range []int64{at.Unix(), int64(at.Nanosecond() / 1000), int64(len(packet)), int64(whole)} {
		b = binary.LittleEndian.AppendUint32(b, uint32(field))
	}
	return append(b, packet...)
}

// hasUDPPort reports whether an IPv4 packet is UDP with this source or destination port.
func hasUDPPort(packet []byte, port uint16) bool {
	headerLength := 4 * int(packet[0]&15)
	ports := packet[min(len(packet), headerLength):]
	if packet[protocolOffset] != unix.IPPROTO_UDP || len(ports) < 4 {
		return false
	}
	return binary.BigEndian.Uint16(ports) == port || binary.BigEndian.Uint16(ports[2:]) == port
}
