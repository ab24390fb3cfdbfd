package nonblock

import (
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Call makes a system call that takes a descriptor, a pointer, a count and flags: read, writev, sendto, recvmmsg or sendmmsg.
// It must not block.
func Call(trap, fd uintptr, p unsafe.Pointer, count int, flags uintptr) (int, unix.Errno) {
	n, _, errno := unix.RawSyscall6(trap, fd, uintptr(p), uintptr(count), flags, 0, 0)
	return int(n), errno
}

// timeSlice is how long a loop runs before it yields.
const timeSlice = time.Millisecond

// Yielder lets timers and the readers of other descriptors run beside a loop that never has to wait. For one goroutine
// at a time.
type Yielder struct {
	since    time.Time             // when the loop last began to work after a wait or a yield; zero after Idle
	signaled bool                  // signalOnce has written to the eventfd during the current Yield
	signal   func(fd uintptr) bool // signalOnce, stored because each method value allocates
}

// NewYielder returns a Yielder for one loop.
func NewYielder() *Yielder {
	y := new(Yielder)
	y.signal = y.signalOnce
	return y
}

// Idle notes that the loop is going to wait for its descriptor.
func (y *Yielder) Idle() { y.since = time.Time{} }

// Yield must be called in each iteration of the loop. Once per timeSlice, it signals an eventfd and waits for that
// event in the runtime's poller. The scheduler thus has to poll the network before it resumes the caller.
// runtime.Gosched would not do, because the scheduler resumes its caller before it polls.
func (y *Yielder) Yield() {
	if y.since.IsZero() {
		y.since = time.Now()
	} else if time.Since(y.since) >= timeSlice {
		y.signaled = false
		// If the eventfd is missing or fails, fall back to the monitor thread, which polls the network too.
		if raw := event(); raw == nil || raw.Read(y.signal) != nil {
			unix.Syscall(unix.SYS_GETPID, 0, 0, 0) //nolint:errcheck // an ordinary call, which wakes the monitor thread
		}
		y.since = time.Now()
	}
}

// signalOnce is the callback of RawConn.Read on the eventfd. The first call signals the event and reports false, which
// makes the runtime wait in the poller. The second call reports true, which ends the Read. The poller is
// edge-triggered and sees every write, so the counter of the eventfd is never read.
func (y *Yielder) signalOnce(fd uintptr) bool {
	if y.signaled {
		return true
	}
	one := uint64(1)
	_, errno := Call(unix.SYS_WRITE, fd, unsafe.Pointer(&one), 8, 0)
	y.signaled = true
	return errno != 0 // After a failed write, there is no event to wait for.
}

// event returns the eventfd, which the whole process shares like the runtime's poller. The result is nil if the process
// had run out of descriptors.
var event = sync.OnceValue(func() syscall.RawConn {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil
	}
	raw, _ := os.NewFile(uintptr(fd), "eventfd").SyscallConn() // fails for a nil file only
	return raw
})
