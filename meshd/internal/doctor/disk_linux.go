package doctor

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// checkDisk warns if the state directory cannot take a new copy of each of its files. The daemon notices a full disk
// only with its next write.
func checkDisk(dir string) []core.Finding {
	var stat unix.Statfs_t
	if unix.Statfs(dir, &stat) != nil {
		return nil // the start reports a directory that is missing
	}
	need := uint64(128 << 10)     // a margin on top of the sizes of the files
	entries, _ := os.ReadDir(dir) // an unreadable directory leaves only the margin
	for _, e := range entries {
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() {
			need += uint64(info.Size())
		}
	}
	return diskFindings(dir, mountPoint(dir), stat, need)
}

// diskFindings warns if the file system at mount is read-only, has no free inode, or has less than need bytes free.
func diskFindings(dir, mount string, stat unix.Statfs_t, need uint64) []core.Finding {
	f := core.Finding{Check: check.Disk,
		Fix: "free space; this shows what takes it: " + finding.Command("du", "-xh", "-d", "2", mount) + " | sort -h | tail"}
	switch block := uint64(stat.Bsize); {
	case stat.Flags&unix.ST_RDONLY != 0:
		f.Cause = "the file system of " + dir + " is read-only"
		f.Fix = "look for disk errors in dmesg, repair it, and mount it writable"
	case stat.Files > 0 && stat.Ffree == 0: // a file system without a limit of inodes reports 0 for both
		f.Cause = "the file system of " + dir + " has no free inode"
		f.Fix = "delete files in " + mount
	case stat.Blocks > 0 && stat.Bavail*block < need:
		f.Cause = fmt.Sprintf("the file system of %s is full: %d kB are free, and meshd needs %d kB", dir, stat.Bavail*block/1000, need/1000)
		if stat.Type == unix.TMPFS_MAGIC {
			f.Fix = "free space, or enlarge the tmpfs"
			// The new size is the present size plus four times the need, but at least 16 MiB more.
			f.Command = finding.Command("mount", "-o", "remount,size="+strconv.FormatUint(stat.Blocks*block+max(4*need, 16<<20), 10), mount)
		}
	default:
		return nil
	}
	return []core.Finding{f}
}

// mountPoint returns the highest directory above dir that is on the same device.
func mountPoint(dir string) string {
	if target, err := filepath.EvalSymlinks(dir); err == nil {
		dir = target
	}
	for {
		parent := filepath.Dir(dir)
		if parent == dir || !onSameDevice(dir, parent) {
			return dir
		}
		dir = parent
	}
}

// onSameDevice reports whether both paths exist and are on the same device.
func onSameDevice(a, b string) bool {
	var statA, statB unix.Stat_t
	return unix.Stat(a, &statA) == nil && unix.Stat(b, &statB) == nil && statA.Dev == statB.Dev
}
