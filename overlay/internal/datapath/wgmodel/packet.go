package wgmodel

import (
	"encoding/binary"
	"net/netip"
)

// Sizes of IP headers: RFC 791, section 3.1; RFC 8200, section 3.
const (
	ipv4Header = 20
	ipv6Header = 40
)

// destination is where an IP packet goes; not valid if it is none.
func destination(b []byte) netip.Addr {
	switch {
	case len(b) >= ipv4Header && b[0]>>4 == 4:
		return netip.AddrFrom4([4]byte(b[16:]))
	case len(b) >= ipv6Header && b[0]>>4 == 6:
		return netip.AddrFrom16([16]byte(b[24:]))
	}
	return netip.Addr{}
}

// source is where an IP packet comes from, and the packet without the padding
// behind it. The address is not valid if it is no IP packet, or cut off.
func source(b []byte) (netip.Addr, []byte) {
	switch {
	case len(b) >= ipv4Header && b[0]>>4 == 4:
		if n := int(binary.BigEndian.Uint16(b[2:])); n >= ipv4Header && n <= len(b) {
			return netip.AddrFrom4([4]byte(b[12:])), b[:n]
		}
	case len(b) >= ipv6Header && b[0]>>4 == 6:
		if n := ipv6Header + int(binary.BigEndian.Uint16(b[4:])); n <= len(b) {
			return netip.AddrFrom16([16]byte(b[8:])), b[:n]
		}
	}
	return netip.Addr{}, nil
}
