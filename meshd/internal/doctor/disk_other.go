//go:build !linux

package doctor

import "github.com/planetmesh/planetmesh/overlay/core"

// checkDisk leaves a full disk to the daemon, which warns when a write fails.
func checkDisk(string) []core.Finding { return nil }
