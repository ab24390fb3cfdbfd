//go:build !windows

package cli

// terminalPath is the controlling terminal (POSIX, "Directory Structure and Devices").
const terminalPath = "/dev/tty"

// enableEscapes does nothing: terminals interpret escape sequences.
func enableEscapes(any) (restore func()) { return func() {} }
