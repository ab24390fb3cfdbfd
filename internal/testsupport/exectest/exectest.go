// Package exectest writes programs that a test or the laboratory then runs.
package exectest

import (
	"os"
	"syscall"
)

// WriteFile is [os.WriteFile] for a file that may be executed. A child process that another goroutine starts during the
// write would hold the file open until its own exec, and Linux refuses to execute such a file with ETXTBSY (execve(2),
// https://go.dev/issue/22315). WriteFile therefore delays new child processes while an executable file is open.
func WriteFile(name string, data []byte, mode os.FileMode) error {
	if mode&0o111 != 0 {
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	return os.WriteFile(name, data, mode)
}
