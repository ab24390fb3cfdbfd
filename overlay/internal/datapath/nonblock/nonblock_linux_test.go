package nonblock

import (
	"os"
	"runtime"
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

	// The monitor thread alone polls every 10 ms: thousands of turns for each byte.
	const bytes, turnsPerByte = 200, 10
	y, turns := NewYielder(), 0
	for sent := int32(1); sent <= bytes; sent++ {
		var b byte
		if n, errno := Call(unix.SYS_WRITE, uintptr(pipe[1]), unsafe.Pointer(&b), 1, 0); n != 1 {
			t.Fatal(errno)
		}
		for ; read.Load() < sent; turns++ {
			y.since = time.Now().Add(-slice)
			y.Yield()
		}
	}
	if turns > bytes*turnsPerByte {
		t.Errorf("%d turns for %d bytes", turns, bytes)
	}
}
