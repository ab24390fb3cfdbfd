package sidecar

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"
)

// readPolled returns the content of a file that every pod reads again and again, or nil after an error.
// It avoids os.ReadFile, which makes twice as many system calls.
func readPolled(name string) []byte {
	fd, err := unix.Open(name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)
	var text []byte
	for {
		text = slices.Grow(text, 2048)
		switch n, err := unix.Read(fd, text[len(text):cap(text)]); {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return nil
		case n == 0:
			return text
		default:
			text = text[:len(text)+n]
		}
	}
}
