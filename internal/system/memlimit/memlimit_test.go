package memlimit

import (
	"math"
	"testing"
	"testing/fstest"
)

func TestLowestLimitCounts(t *testing.T) {
	const (
		ram, self, top = "proc/meminfo", "proc/self/cgroup", "sys/fs/cgroup/"
		gigabyte       = "MemTotal:        1048576 kB\nMemFree:            1000 kB\n"
	)
	for name, row := range map[string]struct {
		files map[string]string
		want  int64
	}{
		"not Linux": {nil, math.MaxInt64},
		"RAM":       {map[string]string{ram: gigabyte}, 1 << 30},
		"no limit":  {map[string]string{ram: gigabyte, self: "0::/a\n", top + "a/memory.max": "max\n"}, 1 << 30},
		"version 2": {map[string]string{ram: gigabyte, self: "0::/a/b:c\n", top + "a/b:c/memory.max": "700\n"}, 700},
		"high":      {map[string]string{self: "0::/a\n", top + "a/memory.max": "700\n", top + "a/memory.high": "600\n"}, 600},
		"ancestor":  {map[string]string{self: "0::/a/b\n", top + "a/b/memory.max": "700\n", top + "a/memory.max": "500\n"}, 500},
		"sibling":   {map[string]string{ram: gigabyte, self: "0::/a\n", top + "b/memory.max": "700\n"}, 1 << 30},
		"version 1": {map[string]string{self: "5:cpu:/b\n4:memory:/a\n0::/\n", top + "memory/a/memory.limit_in_bytes": "700\n", top + "memory/b/memory.limit_in_bytes": "1\n"}, 700},
		"container": {map[string]string{self: "4:memory:/docker/1f\n", top + "memory/memory.limit_in_bytes": "700\n"}, 700},
		"above RAM": {map[string]string{ram: gigabyte, self: "4:memory:/\n", top + "memory/memory.limit_in_bytes": "9223372036854771712\n"}, 1 << 30},
		"malformed": {map[string]string{ram: "MemTotal: many kB", self: "\nx\n0::../..\n", top + "memory.max": "-1"}, math.MaxInt64},
	} {
		root := make(fstest.MapFS)
		for file, text := range row.files {
			root[file] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := lowestLimit(root, math.MaxInt64); got != row.want {
			t.Errorf("%s: %d bytes, want %d", name, got, row.want)
		}
		if got := lowestLimit(root, 100); got != 100 {
			t.Errorf("%s with GOMEMLIMIT=100: %d bytes", name, got)
		}
	}
}

func TestBuffersShrinkInProportionToTheMemory(t *testing.T) {
	for memory, want := range map[int64]int{math.MaxInt64: 32 << 20, 512 << 20: 32 << 20, 128 << 20: 8 << 20, 64 << 20: 4 << 20, 1: 2 << 20} {
		if got := scale(32<<20, memory); got != want {
			t.Errorf("32 MiB with %d bytes of memory: %d bytes, want %d", memory, got, want)
		}
	}
}
