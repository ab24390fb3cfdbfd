//go:build !amd64 || purego

package wide

import (
	"crypto/cipher"
)

func widen(usual cipher.AEAD, _ []byte) cipher.AEAD { return usual }
