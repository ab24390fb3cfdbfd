package sidecar

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// after is time.After for the loops that run in every pod. It uses a timerfd(2), which is closed when it expires.
//
// Go's poller runs a timer of an idle program up to a millisecond late, and meanwhile the monitor thread wakes every 20 µs
// (netpoll in runtime/netpoll_epoll.go, sysmon in runtime/proc.go). With many pods, those wake-ups delay the node's packets.
func after(d time.Duration) <-chan time.Time {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return time.After(d)
	}
	timer := os.NewFile(uintptr(fd), "timerfd")
	setting := unix.ItimerSpec{Value: unix.NsecToTimespec(max(1, int64(d)))} // zero would stop the timer
	err = unix.TimerfdSettime(fd, 0, &setting, nil)
	expired := make(chan time.Time, 1)
	due := time.Now().Add(d)
	go func() {
		defer timer.Close()
		if err == nil {
			_, err = timer.Read(make([]byte, 8))
		}
		if err != nil { // the timerfd has failed, so Go's timer takes over
			time.Sleep(time.Until(due))
		}
		expired <- time.Now()
	}()
	return expired
}
