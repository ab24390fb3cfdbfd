package wide

import (
	"bytes"
	"crypto/cipher"
	"fmt"
	"math/rand/v2"
	"testing"

	"golang.org/x/crypto/chacha20poly1305"
)

func sameAsTheLibrary(t *testing.T, seed byte, secret, plain []byte) {
	random, key, nonce := rand.NewChaCha8([32]byte{seed, byte(len(secret)), byte(len(plain))}), make([]byte, 32), make([]byte, 12)
	_, _ = random.Read(key)
	_, _ = random.Read(nonce)
	ours, _ := New(key)
	theirs, _ := chacha20poly1305.New(key)
	want, b := theirs.Seal([]byte{7}, nonce, secret, plain), append(append(make([]byte, 0, len(secret)+17), 7), secret...)
	if b = ours.Seal(b[:1], nonce, b[1:], plain); !bytes.Equal(b, want) {
		t.Fatalf("%d and %d bytes are sealed differently", len(secret), len(plain))
	}
	want[1+rand.New(random).IntN(len(want)-1)] ^= 1 << (seed % 8)
	for _, forged := range [][]byte{want[1:], b[1 : len(b)-1]} {
		if _, err := ours.Open(nil, nonce, forged, plain); err == nil {
			t.Fatalf("%d and %d bytes: a forgery opens", len(secret), len(plain))
		}
	}
	if got, err := ours.Open(b[:1], nonce, b[1:], plain); err != nil || !bytes.Equal(got[1:], secret) {
		t.Fatalf("%d and %d bytes do not open: %v", len(secret), len(plain), err)
	}
}

func TestEveryLengthIsAsInTheLibrary(t *testing.T) {
	random := rand.NewChaCha8([32]byte{})
	for n := range 1700 {
		b := make([]byte, n)
		_, _ = random.Read(b)
		sameAsTheLibrary(t, byte(n>>3), b, nil)
		sameAsTheLibrary(t, byte(n>>3), nil, b)
		sameAsTheLibrary(t, byte(n>>3), b, b[:n/9])
	}
}

func FuzzSeal(f *testing.F) {
	f.Add(byte(0), make([]byte, 1420), []byte{})
	f.Add(byte(1), []byte{}, bytes.Repeat([]byte{0xff}, 1500))
	f.Fuzz(sameAsTheLibrary)
}

func BenchmarkSeal(b *testing.B) {
	for _, size := range [][2]int{{1024, 0}, {1420, 0}, {0, 1420}} {
		for name, build := range map[string]func([]byte) (cipher.AEAD, error){"ours": New, "library": chacha20poly1305.New} {
			b.Run(fmt.Sprint(size, name), func(b *testing.B) {
				a, _ := build(make([]byte, 32))
				secret, plain, nonce := make([]byte, size[0], 2000), make([]byte, size[1]), make([]byte, 12)
				b.SetBytes(int64(size[0] + size[1]))
				for b.Loop() {
					a.Seal(secret[:0], nonce, secret, plain)
				}
			})
		}
	}
}
