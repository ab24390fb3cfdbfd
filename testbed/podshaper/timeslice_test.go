//go:build linux

package podshaper

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestTimeSliceBecomesShortAndThePriorityStays(t *testing.T) {
	before, err := unix.SchedGetAttr(unix.Getpid(), 0)
	if err != nil {
		t.Fatal(err)
	}
	want := *before
	if before.Runtime != 0 { // Linux before 6.12 reports no time slice
		want.Runtime = uint64(timeSlice)
	}
	if err := ShortenTimeSlice(); err != nil {
		t.Fatal(err)
	}
	if got, err := unix.SchedGetAttr(unix.Getpid(), 0); err != nil || *got != want {
		t.Errorf("the main thread has %+v, want %+v; error: %v", got, want, err)
	}
}
