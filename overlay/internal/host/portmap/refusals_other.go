//go:build !linux

package portmap

import "syscall"

// hearRefusals does nothing on this system, so a request to a closed port waits for its timeouts.
func hearRefusals(_, _ string, _ syscall.RawConn) error { return nil }
