//go:build !linux

package cli

// isTerminal is always false here: both commands are built for Linux, and plain output works
// everywhere.
func isTerminal(uintptr) bool { return false }
