package wgfast

import (
	"bytes"
	"os"
	"slices"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

func TestReleasedPagesAreNotResidentAndSpareTheRest(t *testing.T) {
	const pages = 64
	size := os.Getpagesize()
	memory, err := unix.Mmap(-1, 0, pages*size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Munmap(memory) }() // the mapping is the test's own
	copy(memory, bytes.Repeat([]byte{1}, len(memory)))
	releasePages(memory[:len(memory)-1])
	resident := make([]byte, pages)
	_, _, errno := unix.Syscall(unix.SYS_MINCORE,
		uintptr(unsafe.Pointer(&memory[0])), uintptr(len(memory)), uintptr(unsafe.Pointer(&resident[0])))
	if errno != 0 {
		t.Fatal(errno)
	}
	if first := slices.Index(resident, 1); first != pages-1 || memory[len(memory)-1] != 1 {
		t.Errorf("page %d is the first resident page, want only the last, which has other data", first)
	}
}
