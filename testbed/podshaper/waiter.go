//go:build linux

package podshaper

import (
	"errors"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// waiter waits in Go's poller for a socket or a timerfd(2), through an epoll(7) instance that has both. Go's own timers
// wake an idle program only in whole milliseconds (netpoll in runtime/netpoll_epoll.go).
//
// The loop makes only raw system calls. A call that Go's scheduler knows of wakes its monitor thread, and a blocking call
// keeps that thread waking every 20 µs (sysmon and retake in runtime/proc.go), which costs more CPU time than the packets.
type waiter struct {
	epoll *os.File
	timer int // the descriptor of the timerfd
}

func newWaiter(socket int) (*waiter, error) {
	timer, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("timerfd_create", err)
	}
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, errors.Join(os.NewSyscallError("epoll_create1", err), unix.Close(timer))
	}
	err = errors.Join(
		unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, socket, &unix.EpollEvent{Events: unix.EPOLLIN}),
		unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, timer, &unix.EpollEvent{Events: unix.EPOLLIN}),
		unix.SetNonblock(epoll, true), // so that os.NewFile adds it to the poller
	)
	w := &waiter{os.NewFile(uintptr(epoll), "epoll"), timer}
	if err != nil {
		return nil, errors.Join(os.NewSyscallError("epoll_ctl", err), w.close())
	}
	return w, nil
}

// run calls step at once, after each new message and when the timer expires, until step fails or stop is called.
func (w *waiter) run(step func() error) (failure error) {
	raw, err := w.epoll.SyscallConn()
	if err == nil {
		// Read calls the function again whenever the epoll instance becomes readable, until the function returns true.
		err = raw.Read(func(uintptr) bool {
			failure = step()
			return failure != nil
		})
	}
	if err == nil || errors.Is(err, os.ErrDeadlineExceeded) { // the deadline comes from stop
		return failure
	}
	return err
}

// setTimer makes run call its step after the given time. It replaces the previous setting.
func (w *waiter) setTimer(in time.Duration) error {
	setting := unix.ItimerSpec{Value: unix.NsecToTimespec(max(1, int64(in)))} // zero would stop the timer
	if _, _, errno := unix.RawSyscall6(unix.SYS_TIMERFD_SETTIME, uintptr(w.timer), 0, uintptr(unsafe.Pointer(&setting)), 0, 0, 0); errno != 0 {
		return os.NewSyscallError("timerfd_settime", errno)
	}
	return nil
}

// stop makes run return, by a read deadline in the past.
func (w *waiter) stop() error { return w.epoll.SetReadDeadline(time.Unix(1, 0)) }

func (w *waiter) close() error { return errors.Join(w.epoll.Close(), unix.Close(w.timer)) }

// rawIO reads or writes a non-blocking descriptor without notifying Go's scheduler. The trap is SYS_READ or SYS_WRITE.
func rawIO(trap uintptr, fd int, b []byte) (int, error) {
	n, _, errno := unix.RawSyscall(trap, uintptr(fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
