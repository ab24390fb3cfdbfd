package nonblock

import (
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// On one CPU, the reader of a pipe runs only if the loop lets the scheduler poll.
func TestYieldRunsTheReadersOfOtherDescriptors(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_NONBLOCK|unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pipe[1])
	in := os.NewFile(uintptr(pipe[0]), "pipe")
	defer in.Close()
	var read atomic.Int32
	go func() {
		for b := make([]byte, 1); ; read.Add(1) {
			if _, err := in.Read(b); err != nil {
				return
			}
		}
	}()

	const bytes, turnsPerByte = 200, 10
	y, turns := NewYielder(), make([]int, bytes)
	for i := range int32(bytes) {
		var b byte
		if n, errno := Call(unix.SYS_WRITE, uintptr(pipe[1]), unsafe.Pointer(&b), 1, 0); n != 1 {
			t.Fatal(errno)
		}
		for ; read.Load() <= i; turns[i]++ {
			y.since = time.Now().Add(-timeSlice)
			y.Yield()
		}
	}
	// The monitor thread alone polls every 10 ms, which takes thousands of turns for every byte.
	// A single byte takes as long if the monitor thread gets its event first, and the kernel then preempts that thread.
	// The test therefore reads the median, and not the sum.
	slices.Sort(turns)
	if median := turns[bytes/2]; median > turnsPerByte {
		t.Errorf("the reader needs %d turns for a byte, want at most %d", median, turnsPerByte)
	}
}
