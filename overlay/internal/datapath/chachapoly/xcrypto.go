//go:build !purego

package chachapoly

import (
	"runtime"

	"golang.org/x/sys/cpu"
)

// detectXCrypto repeats the conditions of x/crypto v0.62.0: useAVX2 in package chacha20poly1305, and the files of
// package chacha20 for each architecture.
func detectXCrypto() Implementation {
	hasAVX2 := cpu.X86.HasSSSE3 && cpu.X86.HasAVX2 && cpu.X86.HasBMI2
	switch {
	case runtime.GOARCH == "amd64" && hasAVX2:
		return AVX2
	case runtime.GOARCH == "arm64":
		return NEON
	case runtime.GOARCH == "ppc64", runtime.GOARCH == "ppc64le", cpu.S390X.HasVX, cpu.Loong64.HasLSX:
		return Vector
	}
	return Generic
}
