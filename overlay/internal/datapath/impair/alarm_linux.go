package impair

import (
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// timerFile is an alarm that uses timerfd(2), which is more precise than a Go timer. An idle Go program sleeps in whole
// milliseconds (netpoll in runtime/netpoll_epoll.go), but a readable file wakes the program at once.
type timerFile struct {
	*os.File
	raw syscall.RawConn
}

func newAlarm() (alarm, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("timerfd: %w", err)
	}
	t := timerFile{File: os.NewFile(uintptr(fd), "timerfd")}
	t.raw, err = t.SyscallConn()
	return t, err
}

func (t timerFile) set(in time.Duration) {
	expiry := unix.NsecToTimespec(max(1, int64(in))) // zero would disarm the timer
	_ = t.raw.Control(func(fd uintptr) {             // fails once the file is closed
		_ = unix.TimerfdSettime(int(fd), 0, &unix.ItimerSpec{Value: expiry}, nil)
	})
}

func (t timerFile) wait() bool {
	var count [8]byte
	_, err := t.Read(count[:])
	return err == nil
}
