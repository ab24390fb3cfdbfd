//go:build !purego

package wide

import (
	"crypto/cipher"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"math/bits"
	"slices"

	"golang.org/x/sys/cpu"
)

const (
	blockSize = 64
	tagSize   = 16
	nonceSize = 12
	// shortest is where it begins to win (BenchmarkSeal): the key stream costs the same for all.
	shortest  = 896
	longest   = 23 * blockSize // one more block has the key of Poly1305
	chunkSize = 8 * tagSize
)

var usable = cpu.X86.HasAVX512BW && cpu.X86.HasAVX512IFMA

// stream24 and stream1 write the first blocks of a key stream.
//
//go:noescape
func stream24(out *[24 * blockSize]byte, key *[32]byte, nonce *[nonceSize]byte)

//go:noescape
func stream1(out *[blockSize]byte, key *[32]byte, nonce *[nonceSize]byte)

// horner evaluates parts, each of one chunk or more, at r. The result is the sum of eight lanes, in limbs of 44, 44 and
// 42 bits. first has a bit for each lane that counts in the first chunk; the other blocks there are zero.
//
//go:noescape
func horner(lanes *[3][8]uint64, r *[3]uint64, parts [][]byte, first uint64)

// xor applies the stream from its second block on. dst is as long as src.
//
//go:noescape
func xor(dst, src []byte, stream *[24 * blockSize]byte)

type aead struct {
	cipher.AEAD
	key [32]byte
}

func widen(usual cipher.AEAD, key []byte) cipher.AEAD {
	if !usable {
		return usual
	}
	return &aead{usual, [32]byte(key)}
}

// suits reports whether there is a secret or a plain part alone, and of a good length.
func suits(nonce []byte, secret, plain int) bool {
	return len(nonce) == nonceSize && (secret == 0 || plain == 0) && secret >= 0 && secret+plain >= shortest && secret <= longest
}

func (a *aead) stream(out *[24 * blockSize]byte, nonce []byte, secret int) {
	if secret == 0 {
		stream1((*[blockSize]byte)(out[:]), &a.key, (*[nonceSize]byte)(nonce))
	} else {
		stream24(out, &a.key, (*[nonceSize]byte)(nonce))
	}
}

func (a *aead) Seal(dst, nonce, secret, plain []byte) []byte {
	n := len(secret)
	if !suits(nonce, n, len(plain)) {
		return a.AEAD.Seal(dst, nonce, secret, plain)
	}
	var stream [24 * blockSize]byte
	a.stream(&stream, nonce, n)
	out := slices.Grow(dst, n+tagSize)[:len(dst)+n]
	xor(out[len(dst):], secret, &stream)
	tag := authenticate((*[32]byte)(stream[:]), out[len(dst):], plain)
	return append(out, tag[:]...)
}

var errOpen = errors.New("message authentication failed")

func (a *aead) Open(dst, nonce, sealed, plain []byte) ([]byte, error) {
	n := len(sealed) - tagSize
	if !suits(nonce, n, len(plain)) {
		return a.AEAD.Open(dst, nonce, sealed, plain)
	}
	var stream [24 * blockSize]byte
	a.stream(&stream, nonce, n)
	if tag := authenticate((*[32]byte)(stream[:]), sealed[:n], plain); subtle.ConstantTimeCompare(tag[:], sealed[n:]) != 1 {
		return nil, errOpen
	}
	out := slices.Grow(dst, n)[:len(dst)+n]
	xor(out[len(dst):], sealed[:n], &stream)
	return out, nil
}

// authenticate is section 2.8 of the RFC, with one of the two parts empty.
func authenticate(key *[32]byte, sealed, plain []byte) [tagSize]byte {
	text := sealed
	if len(text) == 0 {
		text = plain
	}
	blocks := (len(text)+tagSize-1)/tagSize + 1
	skipped := -blocks & 7 // zeros in front change no polynomial
	var head, tail [chunkSize]byte
	from, to := copy(head[skipped*tagSize:], text), blocks*tagSize-chunkSize
	copy(tail[:], text[to:])
	binary.LittleEndian.PutUint64(tail[chunkSize-16:], uint64(len(plain)))
	binary.LittleEndian.PutUint64(tail[chunkSize-8:], uint64(len(sealed)))
	return poly1305(key, skipped, head[:], text[from:to], tail[:])
}

// counting are the lanes, which have the blocks 0 4 1 5 2 6 3 7, without the first so many blocks.
var counting = [8]uint64{0xff, 0xfe, 0xfa, 0xea, 0xaa, 0xa8, 0xa0, 0x80}

// poly1305 is section 2.5. No branch and no address depends on key or message.
func poly1305(key *[32]byte, skipped int, parts ...[]byte) (tag [tagSize]byte) {
	const mask44, mask42 = 1<<44 - 1, 1<<42 - 1
	le := binary.LittleEndian
	low, high := le.Uint64(key[:])&0x0ffffffc0fffffff, le.Uint64(key[8:])&0x0ffffffc0ffffffc
	var lanes [3][8]uint64
	horner(&lanes, &[3]uint64{low & mask44, (low>>44 | high<<20) & mask44, high >> 24}, parts, counting[skipped])
	var h0, h1, h2 uint64
	for i := range 8 {
		h0, h1, h2 = h0+lanes[0][i], h1+lanes[1][i], h2+lanes[2][i]
	}
	h0, h2 = h0+5*(h2>>42), h2&mask42 // less than twice the prime 2^130 − 5
	// If five more reach 2^130 the prime is taken off, of which 128 bits show only the five.
	h0 += 5 * ((h2 + (h1+(h0+5)>>44)>>44) >> 42)
	h1 += h0 >> 44
	h2 += h1 >> 44
	low, carry := bits.Add64(h0&mask44|h1<<44, le.Uint64(key[16:]), 0)
	le.PutUint64(tag[:], low)
	le.PutUint64(tag[8:], (h1&mask44>>20|h2<<24)+le.Uint64(key[24:])+carry)
	return tag
}
