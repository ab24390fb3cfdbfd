package wgfast

import (
	"os"

	"golang.org/x/sys/unix"
)

// releasePages returns the pages of a new allocation to the kernel. The runtime clears memory that it has used before,
// which makes all those pages resident.
func releasePages(zeros []byte) {
	wholePages := len(zeros) &^ (os.Getpagesize() - 1)
	_ = unix.Madvise(zeros[:wholePages], unix.MADV_DONTNEED) // after an error the pages merely stay resident
}
