// Package wide is ChaCha20-Poly1305 (RFC 8439) with AVX-512 for packets of ordinary length. All
// else goes to golang.org/x/crypto, which has AVX2 and is what the tests compare with. The build
// tag purego leaves it out, and GODEBUG=cpu.avx512ifma=off switches it off.
package wide

import (
	"crypto/cipher"

	"golang.org/x/crypto/chacha20poly1305"
)

// New is chacha20poly1305.New.
func New(key []byte) (cipher.AEAD, error) {
	usual, err := chacha20poly1305.New(key)
	if err != nil {
		return nil, err
	}
	return widen(usual, key), nil
}
