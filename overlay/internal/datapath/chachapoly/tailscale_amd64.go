//go:build !purego

package chachapoly

// The version of the fork in go.mod has no code for x86. .ci/with-ssse3 replaces this file by the file in _ssse3, and says why.
func tailscale() (_ choice, available bool) { return choice{}, false }
