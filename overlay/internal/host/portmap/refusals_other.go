//go:build !linux

package portmap

import "syscall"

// hearRefusals does nothing: answers are waited for.
func hearRefusals(_, _ string, _ syscall.RawConn) error { return nil }
