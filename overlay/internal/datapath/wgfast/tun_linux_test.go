package wgfast

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun/tuntest"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/nonblock"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/tunif"
)

// threadReads returns how often the calling thread has called read, also in vain (proc_pid_io(5)).
func threadReads(t *testing.T) (calls int) {
	t.Helper()
	text, err := os.ReadFile("/proc/thread-self/io")
	if err != nil {
		t.Fatal(err)
	}
	_, value, _ := strings.Cut(string(text), "syscr:")
	if _, err := fmt.Sscan(value, &calls); err != nil {
		t.Fatal(err)
	}
	return calls
}

// A pair of datagram sockets stands for the interface, and the test stands for the runtime's poller.
func TestSystemCallsForEachWakeupOfTheInterfaceReader(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fds[0])
	defer unix.Close(fds[1])
	packet := append(make([]byte, tunif.HeaderSize), tuntest.Ping(address(2), address(1))...)
	s := &kernelSource{next: newFrame(tunif.HeaderSize + maxPacket), yielder: nonblock.NewYielder(), wait: true}
	const wakeups = 100
	for _, want := range []struct{ packets, reads int }{{1, 2}, {5, 7}, {1, 2}} {
		before := threadReads(t)
		batches := 0
		packets := 0
		for range wakeups {
			for range want.packets {
				if _, err := unix.Write(fds[1], packet); err != nil {
					t.Fatal(err)
				}
			}
			for s.drain(uintptr(fds[0])) {
				batches++
				packets += len(s.frames)
				s.frames = nil
			}
		}
		reads := (threadReads(t) - before) / wakeups
		if reads != want.reads || packets != wakeups*want.packets || batches > wakeups+1 {
			t.Errorf("%+v: %d reads for each of %d wake-ups, and %d packets in %d batches", want, reads, wakeups, packets, batches)
		}
	}
}
