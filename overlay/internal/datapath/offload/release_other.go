//go:build !linux

package offload

func kernelRelease() string { return "" }
