//go:build !linux && !darwin && !windows

package udp

// allowFragments keeps the default of the system, so a probe may overestimate the path MTU.
func allowFragments(uintptr, bool, bool) error { return nil }
