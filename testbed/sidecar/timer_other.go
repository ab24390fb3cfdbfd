//go:build !linux

package sidecar

import "time"

// after is time.After: only kubectl planet uses this package outside Linux.
func after(d time.Duration) <-chan time.Time { return time.After(d) }
