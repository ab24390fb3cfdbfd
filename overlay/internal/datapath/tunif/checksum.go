package tunif

import (
	"encoding/binary"
	"math/bits"
)

// sum adds b to initial in one's complement arithmetic; fold reduces the result to 16 bits. It reads words in the byte
// order of this machine, which gives the right checksum if that is stored in the same order (RFC 1071, section 2).
// b must begin at an even offset of the checksummed data.
func sum(b []byte, initial uint64) uint64 {
	if !hasVectors || len(b) < 2*vectorBlock {
		return sumPortable(b, initial)
	}
	blocks := len(b) &^ (vectorBlock - 1) // the length, rounded down to whole blocks
	ac, carry := bits.Add64(initial, sumBlocks(b[:blocks]), 0)
	return sumPortable(b[blocks:], ac+carry)
}

// vectorBlock is the number of bytes that sumBlocks adds in one step.
const vectorBlock = 64

// sumPortable is sum without vector instructions. The results of both functions are equal after fold.
func sumPortable(b []byte, initial uint64) uint64 {
	ac, carry := initial, uint64(0)
	for len(b) >= 64 {
		ac, carry = bits.Add64(ac, binary.NativeEndian.Uint64(b), 0)
		ac, carry = bits.Add64(ac, binary.NativeEndian.Uint64(b[8:]), carry)
		ac, carry = bits.Add64(ac, binary.NativeEndian.Uint64(b[16:]), carry)
		ac, carry = bits.Add64(ac, binary.NativeEndian.Uint64(b[24:]), carry)
		ac, carry = bits.Add64(ac, binary.NativeEndian.Uint64(b[32:]), carry)
		ac, carry = bits.Add64(ac, binary.NativeEndian.Uint64(b[40:]), carry)
		ac, carry = bits.Add64(ac, binary.NativeEndian.Uint64(b[48:]), carry)
		ac, carry = bits.Add64(ac, binary.NativeEndian.Uint64(b[56:]), carry)
		ac += carry
		b = b[64:]
	}
	for len(b) >= 8 {
		ac, carry = bits.Add64(ac, binary.NativeEndian.Uint64(b), 0)
		ac += carry
		b = b[8:]
	}
	var tail uint64
	for ; len(b) >= 2; b = b[2:] {
		tail += uint64(binary.NativeEndian.Uint16(b))
	}
	if len(b) > 0 {
		tail += uint64(binary.NativeEndian.Uint16([]byte{b[0], 0}))
	}
	ac, carry = bits.Add64(ac, tail, 0)
	return ac + carry
}

// fold reduces a sum to 16 bits. The checksum is the complement of the result.
func fold(ac uint64) uint16 {
	ac = ac>>32 + ac&0xffffffff
	ac = ac>>16 + ac&0xffff
	ac = ac>>16 + ac&0xffff
	return uint16(ac>>16 + ac&0xffff)
}

// lengthOf returns the total length of an IP packet according to its header.
func lengthOf(b []byte) int {
	if b[0]>>4 == 6 {
		return ipv6Header + int(binary.BigEndian.Uint16(b[4:]))
	}
	return int(binary.BigEndian.Uint16(b[2:]))
}

// pseudoHeaderSum returns the sum of the pseudo header of TCP or UDP (RFC 9293, section 3.1; RFC 8200, section 8.1).
// start is the offset of the transport header in packet b. The length in the IP header must be correct.
func pseudoHeaderSum(b []byte, start int, protocol byte) uint64 {
	addresses := b[12:20]
	length := lengthOf(b) - start
	if b[0]>>4 == 6 {
		addresses = b[8:40]
	}
	// Besides the addresses, the pseudo header has the protocol and the length. Their sum is the same in IPv4 and IPv6.
	rest := [4]byte{1: protocol, 2: byte(length >> 8), 3: byte(length)}
	return sum(rest[:], sum(addresses, 0))
}
