package wgfast

import (
	"encoding/binary"
	"net/netip"
)

// These are the sizes of IP headers and of the largest packet (RFC 791, section 3.1; RFC 8200, section 3).
const (
	ipv4Header = 20
	ipv6Header = 40
	maxPacket  = 65535
)

// These are the offsets of fields in IP headers.
const (
	ipv4TotalLength = 2
	ipv4Flags       = 6
	ipv4Checksum    = 10
	ipv4Source      = 12
	ipv4Destination = 16

	ipv6PayloadLength = 4
	ipv6NextHeader    = 6
	ipv6Source        = 8
	ipv6Destination   = 24
)

const (
	// ipv4WithoutOptions is the first byte of an IPv4 header that has no options.
	ipv4WithoutOptions = 4<<4 | ipv4Header/4
	// portsSize is the size of the two ports at the start of a TCP or UDP header.
	portsSize = 4
)

// Destination returns the destination address of an IP packet. The address is invalid if b is not an IP packet.
func Destination(b []byte) netip.Addr {
	switch {
	case len(b) >= ipv4Header && b[0]>>4 == 4:
		return netip.AddrFrom4([4]byte(b[ipv4Destination:]))
	case len(b) >= ipv6Header && b[0]>>4 == 6:
		return netip.AddrFrom16([16]byte(b[ipv6Destination:]))
	}
	return netip.Addr{}
}

// source returns the source address of an IP packet, and the length of the packet without padding. The address is
// invalid if b is not an IP packet, or is truncated.
func source(b []byte) (netip.Addr, int) {
	switch {
	case len(b) >= ipv4Header && b[0]>>4 == 4:
		if n := int(binary.BigEndian.Uint16(b[ipv4TotalLength:])); n >= ipv4Header && n <= len(b) {
			return netip.AddrFrom4([4]byte(b[ipv4Source:])), n
		}
	case len(b) >= ipv6Header && b[0]>>4 == 6:
		if n := ipv6Header + int(binary.BigEndian.Uint16(b[ipv6PayloadLength:])); n <= len(b) {
			return netip.AddrFrom16([16]byte(b[ipv6Source:])), n
		}
	}
	return netip.Addr{}, 0
}
