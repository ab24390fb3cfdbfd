package wgfast

import (
	"encoding/binary"
	"net/netip"
)

// Sizes of IP headers: RFC 791, section 3.1; RFC 8200, section 3.
const (
	ipv4Header = 20
	ipv6Header = 40
	maxPacket  = 65535
)

// Destination is where an IP packet goes; not valid if it is none.
func Destination(b []byte) netip.Addr {
	switch {
	case len(b) >= ipv4Header && b[0]>>4 == 4:
		return netip.AddrFrom4([4]byte(b[16:]))
	case len(b) >= ipv6Header && b[0]>>4 == 6:
		return netip.AddrFrom16([16]byte(b[24:]))
	}
	return netip.Addr{}
}

// source is where an IP packet comes from, and its length without the padding
// behind it. The address is not valid if it is no IP packet, or cut off.
func source(b []byte) (netip.Addr, int) {
	switch {
	case len(b) >= ipv4Header && b[0]>>4 == 4:
		if n := int(binary.BigEndian.Uint16(b[2:])); n >= ipv4Header && n <= len(b) {
			return netip.AddrFrom4([4]byte(b[12:])), n
		}
	case len(b) >= ipv6Header && b[0]>>4 == 6:
		if n := ipv6Header + int(binary.BigEndian.Uint16(b[4:])); n <= len(b) {
			return netip.AddrFrom16([16]byte(b[8:])), n
		}
	}
	return netip.Addr{}, 0
}

// apart is the distance between the places of packets in the CPU caches: a packet of 1500 bytes.
// Buffers that begin at equal places push each other out.
const apart = 1536

// buffers returns n of them for packets of a size, in one piece of memory of which
// only what is used becomes resident.
func buffers(n, size int) [][]byte {
	stride := (size-apart+4095)&^4095 + apart
	all, out := make([]byte, n*stride), make([][]byte, n)
	for i := range out {
		out[i] = all[i*stride:][:size:size]
	}
	return out
}
