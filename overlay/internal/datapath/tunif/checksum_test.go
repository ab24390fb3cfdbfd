package tunif

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

// checkSums compares sum and sumPortable with the definition in RFC 1071.
func checkSums(t *testing.T, b []byte, initial uint64) {
	want := uint64(fold(initial))
	for words := append(slices.Clip(b), 0); len(words) >= 2; words = words[2:] {
		want += uint64(binary.NativeEndian.Uint16(words))
	}
	got := fold(sum(b, initial))
	portable := fold(sumPortable(b, initial))
	if got != fold(want) || portable != fold(want) {
		t.Fatalf("%d bytes after %#x: sum %#x, portable %#x, want %#x", len(b), initial, got, portable, fold(want))
	}
}

func TestVectorSumEqualsThePortableSum(t *testing.T) {
	t.Logf("vector instructions: %t", hasVectors)
	source := rand.NewChaCha8([32]byte{})
	random := make([]byte, maxPacket)
	_, _ = source.Read(random)
	for _, b := range [][]byte{random, make([]byte, maxPacket), bytes.Repeat([]byte{0xff}, maxPacket)} {
		for _, initial := range []uint64{0, math.MaxUint64, source.Uint64()} {
			checkSums(t, b, initial)
			for length := range 1500 {
				checkSums(t, b[source.Uint64()%vectorBlock:][:length], initial)
			}
		}
	}
}

func BenchmarkSum(b *testing.B) {
	segment := make([]byte, 1420)[ipv4Header:]
	for name, add := range map[string]func([]byte, uint64) uint64{"default": sum, "portable": sumPortable} {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(int64(len(segment)))
			for b.Loop() {
				add(segment, 0)
			}
		})
	}
}
