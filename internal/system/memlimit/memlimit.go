// Package memlimit sizes queues and buffers by the memory that the process may use.
package memlimit

import (
	"io/fs"
	"os"
	"path"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
)

const (
	// ample is the least memory with which buffers have their full size. With less, meshd's send queues get a sixteenth of
	// the memory.
	ample = 512 << 20
	// least is the memory below which buffers shrink no further, because meshd does not fit anyway.
	least = 32 << 20
)

// Scale returns the size in bytes of a buffer that has the size full on a large machine. With less than 512 MiB,
// the size shrinks in proportion. The memory is the least of RAM, cgroup limits and GOMEMLIMIT at the first call.
func Scale(full int) int { return scale(full, available()) }

func scale(full int, memory int64) int {
	return int(int64(full) * min(max(memory, least), ample) / ample)
}

// available returns the memory of the process in bytes. With a negative argument, SetMemoryLimit only reads GOMEMLIMIT.
var available = sync.OnceValue(func() int64 { return lowestLimit(os.DirFS("/"), debug.SetMemoryLimit(-1)) })

// lowestLimit returns the least of limit, the machine's RAM and the memory limits of the process's cgroups, in bytes.
// A file that is missing or says "max" sets no limit.
func lowestLimit(root fs.FS, limit int64) int64 {
	read := func(name string) string {
		text, _ := fs.ReadFile(root, name)
		return string(text)
	}
	lower := func(number string, unit int64) {
		if n, err := strconv.ParseInt(strings.TrimSpace(number), 10, 64); err == nil && n > 0 {
			limit = min(limit, n*unit)
		}
	}
	_, total, _ := strings.Cut(read("proc/meminfo"), "MemTotal:") // proc_meminfo(5)
	total, _, _ = strings.Cut(total, "kB")
	lower(total, 1024)

	// Lines are ID:CONTROLLERS:PATH (cgroups(7)). The limits of all ancestors apply. A container may see its own cgroup
	// at the top of the mount, whatever PATH says.
	for line := range strings.Lines(read("proc/self/cgroup")) {
		_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(rest, ":")
		for dir := path.Clean("/" + group); ; dir = path.Dir(dir) {
			for _, file := range limitFiles[controllers] {
				lower(read(path.Join("sys/fs/cgroup", controllers, dir, file)), 1)
			}
			if dir == "/" {
				break
			}
		}
	}
	return limit
}

// limitFiles are the files with memory limits, by the field CONTROLLERS of /proc/self/cgroup, which is empty in cgroup v2
// (cgroup-v2.rst and cgroup-v1/memory.rst in the kernel's admin guide).
var limitFiles = map[string][]string{"": {"memory.max", "memory.high"}, "memory": {"memory.limit_in_bytes"}}
