package systemd

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// sendFile sends a message with a descriptor. Package net refuses that on a connected datagram socket, and File.Fd
// could make the descriptor blocking for all processes that have it.
func sendFile(conn *net.UnixConn, message string, f *os.File) error {
	socket, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	file, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var waitErr, sendErr error
	err = file.Control(func(fd uintptr) {
		waitErr = socket.Write(func(s uintptr) bool {
			sendErr = unix.Sendmsg(int(s), []byte(message), unix.UnixRights(int(fd)), nil, 0)
			return !errors.Is(sendErr, unix.EAGAIN)
		})
	})
	return errors.Join(err, waitErr, sendErr)
}

// isJournal reports whether a file is the stream that $JOURNAL_STREAM names (systemd.exec(5)).
func isJournal(f *os.File) bool {
	info, err := f.Stat()
	if err != nil {
		return false
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && os.Getenv("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
}
