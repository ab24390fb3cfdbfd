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

// slice is how long a loop runs before it yields.
const slice = time.Millisecond

// Yielder lets timers and the readers of other descriptors run beside a loop that never has to wait. For one goroutine
// at a time.
type Yielder struct {
	since    time.Time // of the work without a wait; zero after one
	signaled bool
	signal   func(fd uintptr) bool // made once: a function value is memory
}

// NewYielder returns one.
func NewYielder() *Yielder {
	y := new(Yielder)
	y.signal = y.signalOnce
	return y
}

// Idle notes that the loop is going to wait for its descriptor.
func (y *Yielder) Idle() { y.since = time.Time{} }

// Yield is called in each turn of the loop. Once per slice it waits in the poller for an event that is already there.
// runtime.Gosched would not do: the scheduler resumes the caller before it polls.
func (y *Yielder) Yield() {
	if y.since.IsZero() {
		y.since = time.Now()
	} else if time.Since(y.since) >= slice {
		y.signaled = false
		if raw := event(); raw == nil || raw.Read(y.signal) != nil {
			unix.Syscall(unix.SYS_GETPID, 0, 0, 0) //nolint:errcheck // an ordinary call, which wakes the monitor thread
		}
		y.since = time.Now()
	}
}

// signalOnce reports false, and so has the caller wait, after it has signaled the event. The poller is edge-triggered and
// sees every write, so the counter is never read.
func (y *Yielder) signalOnce(fd uintptr) bool {
	if y.signaled {
		return true
	}
	one := uint64(1)
	_, errno := Call(unix.SYS_WRITE, fd, unsafe.Pointer(&one), 8, 0)
	y.signaled = true
	return errno != 0
}

// event is one eventfd for the process, like the runtime's poller; nil if descriptors have run out.
var event = sync.OnceValue(func() syscall.RawConn {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil
	}
	raw, _ := os.NewFile(uintptr(fd), "eventfd").SyscallConn() // fails for a nil file only
	return raw
})
