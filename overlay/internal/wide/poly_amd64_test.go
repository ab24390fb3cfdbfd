//go:build !purego

package wide

import (
	"encoding/binary"
	"math/rand/v2"
	"testing"

	library "golang.org/x/crypto/poly1305" //nolint:staticcheck // the reference
)

// Random numbers never carry through a whole limb, or land beside the prime.
func TestPoly1305CarriesAtTheEdges(t *testing.T) {
	if !usable {
		t.Skip("this processor has no AVX-512 IFMA, and never runs that code")
	}
	random := rand.New(rand.NewPCG(1, 2))
	fill := func(b []byte) {
		words := []uint64{0, 1<<64 - 1, random.Uint64N(8), ^random.Uint64N(8), 1<<44 - 1, 1 << 44, 1<<24 - 1, random.Uint64()}[:2+random.IntN(7)]
		for words = words[random.IntN(2):]; len(b) > 0; b = b[8:] {
			binary.LittleEndian.PutUint64(b, words[random.IntN(len(words))])
		}
	}
	for i := range 50_000 {
		key, skipped, chunks := [32]byte{byte(1 + i%3)}, random.IntN(8), make([]byte, chunkSize*max(1, random.IntN(40)-26))
		fill(key[i%2*16:])
		fill(chunks[skipped*tagSize:])
		if got := poly1305(&key, skipped, chunks); !library.Verify(&got, chunks[skipped*tagSize:], &key) {
			t.Fatalf("key %x, message %x", key, chunks[skipped*tagSize:])
		}
	}
}
