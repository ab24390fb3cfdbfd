//go:build !(amd64 || arm64) || purego

package tunif

const hasVectors = false

func sumBlocks(b []byte) uint64 { return sumPortable(b, 0) }
