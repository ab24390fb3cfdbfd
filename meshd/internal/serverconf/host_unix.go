//go:build unix

package serverconf

import (
	"io/fs"
	"os"
	"strconv"
	"syscall"
)

// noBlock keeps the open of a FIFO without a reader from blocking.
const noBlock = syscall.O_NONBLOCK

// permits reports whether the mode of a file grants a permission to a user with the given UID and GID. permission is
// one of the three lowest mode bits. The result is true if the mode cannot be read.
func permits(path, uid, gid string, permission fs.FileMode) bool {
	info, err := os.Stat(path)
	if err != nil {
		return true
	}
	owner := info.Sys().(*syscall.Stat_t)
	switch {
	case strconv.FormatUint(uint64(owner.Uid), 10) == uid:
		permission <<= 6 // the owner's bits
	case strconv.FormatUint(uint64(owner.Gid), 10) == gid:
		permission <<= 3 // the group's bits
	}
	return info.Mode()&permission != 0
}
