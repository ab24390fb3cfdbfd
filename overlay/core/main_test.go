//go:build !crowd

package core_test

import (
	"runtime/debug"
	"testing"
)

// TestMain lets the garbage collector run less often: a mesh in virtual time allocates much and keeps little.
func TestMain(m *testing.M) {
	debug.SetGCPercent(400)
	m.Run()
}
