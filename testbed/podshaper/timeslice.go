//go:build linux

package podshaper

import (
	"errors"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// timeSlice is below the kernel's default on any machine, which is 0.7 to 3 ms.
const timeSlice = 300 * time.Microsecond

// ShortenTimeSlice lets the threads of this process preempt a busy pod when a packet is due, instead of waiting for the end of
// that pod's time slice (sched_setattr(2)). Their share of the CPU stays the same. New threads and child processes inherit
// the setting. Linux before 6.12 ignores it.
func ShortenTimeSlice() error {
	threads, err := os.ReadDir("/proc/self/task")
	for _, thread := range threads {
		id, _ := strconv.Atoi(thread.Name()) // each name is a number
		attr, threadErr := unix.SchedGetAttr(id, 0)
		if threadErr == nil {
			attr.Runtime = uint64(timeSlice)
			threadErr = unix.SchedSetAttr(id, attr, 0)
		}
		if !errors.Is(threadErr, unix.ESRCH) { // the thread may have ended
			err = errors.Join(err, threadErr)
		}
	}
	return err
}
