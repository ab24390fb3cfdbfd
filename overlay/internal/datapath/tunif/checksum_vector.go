//go:build (amd64 || arm64) && !purego

package tunif

import "golang.org/x/sys/cpu"

var hasVectors = cpu.X86.HasAVX2 || cpu.ARM64.HasASIMD

// sumBlocks adds the 32-bit words of b, whose length is a positive multiple of vectorBlock and less than 16 GiB.
//
//go:noescape
func sumBlocks(b []byte) uint64
