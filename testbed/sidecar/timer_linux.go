package sidecar

import (
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// timerfd is a timerfd(2) in Go's poller. fd is kept beside file, because File.Fd would make the descriptor blocking.
type timerfd struct {
	fd   int
	file *os.File
}

// expiredTimers has timers for reuse, because a new one costs six more system calls. The garbage collector closes the unused ones.
var expiredTimers sync.Pool

// after is time.After for the loops that run in every pod.
//
// Go's poller runs a timer of an idle program up to a millisecond late, and meanwhile the monitor thread wakes every 20 µs
// (netpoll in runtime/netpoll_epoll.go, sysmon in runtime/proc.go). With many pods, those wake-ups delay the node's packets.
func after(d time.Duration) <-chan time.Time {
	timer, reused := expiredTimers.Get().(*timerfd)
	if !reused {
		fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
		if err != nil {
			return time.After(d)
		}
		timer = &timerfd{fd, os.NewFile(uintptr(fd), "timerfd")}
	}
	setting := unix.ItimerSpec{Value: unix.NsecToTimespec(max(1, int64(d)))} // zero would stop the timer
	err := unix.TimerfdSettime(timer.fd, 0, &setting, nil)
	expired := make(chan time.Time, 1)
	due := time.Now().Add(d)
	go func() {
		if err == nil {
			_, err = timer.file.Read(make([]byte, 8))
		}
		if err == nil {
			expiredTimers.Put(timer)
		} else { // the timerfd has failed, so Go's timer takes over
			time.Sleep(time.Until(due))
		}
		expired <- time.Now()
	}()
	return expired
}
