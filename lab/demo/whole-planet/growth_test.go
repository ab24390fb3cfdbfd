//go:build crowd && linux

package wholeplanet

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/lab/plot"
)

var (
	size = flag.Int("gateways", allGateways, "of the planet")
	out  = flag.String("out", "results", "`folder` for figures, table and plot; a size that is in it is not measured again")
)

// wall is the time outside of the bubble.
func wall() time.Duration {
	var now syscall.Timeval
	_ = syscall.Gettimeofday(&now) // never fails
	return time.Duration(now.Nano())
}

// reserveHeap lets the heap grow to three quarters of the machine's memory unless GOMEMLIMIT is set, in
// huge pages if the kernel has them: gateways take turns, and each finds its memory cold.
func reserveHeap() {
	var machine syscall.Sysinfo_t
	_ = syscall.Sysinfo(&machine) // never fails
	limit := min(debug.SetMemoryLimit(-1), int64(machine.Totalram)*int64(machine.Unit)/4*3)
	debug.SetMemoryLimit(limit)
	_ = syscall.Madvise(make([]byte, limit/8*7), syscall.MADV_HUGEPAGE) // advice; the heap keeps the addresses
	runtime.GC()
}

func load(t *testing.T, file string) map[int]figures {
	all := make(map[int]figures)
	text, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(text, &all)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	return all
}

// One size a process, so that its memory is its own.
func TestGrowth(t *testing.T) {
	file := filepath.Join(*out, "planet.json")
	mine, done := load(t, file)[*size]
	if !done {
		reserveHeap()
		began := wall()
		synctest.Test(t, func(t *testing.T) {
			runScenario(t, *size, func(f figures) {
				var used syscall.Rusage
				_ = syscall.Getrusage(syscall.RUSAGE_SELF, &used) // never fails
				f.Wall, f.Memory = wall()-began, used.Maxrss<<10
				f.CPU = time.Duration(used.Utime.Nano() + used.Stime.Nano())
				mine = f
				fmt.Print(f.row())
			})
		})
	}
	if t.Failed() {
		return
	}
	all := load(t, file) // another size may have ended meanwhile
	all[*size] = mine
	table := "| gateways | sites | cold start | its kB | join | routes moved | healed | idle B/s | with headers " +
		"| wall time | CPU time | GiB |\n|" + strings.Repeat("---:|", 12) + "\n"
	lines := []plot.Line{{Name: "cold start, s"}, {Name: "join, s", Colour: 1}, {Name: "routes moved, s", Colour: 2}, {Name: "healed, s", Colour: 3}, {Name: "idle, kbit/s", Colour: 4, Dashed: true}}
	for _, n := range slices.Sorted(maps.Keys(all)) {
		f := all[n]
		table += f.row()
		for i, y := range []float64{f.Start.Seconds(), f.Join.Seconds(), f.Moved.Seconds(), f.Healed.Seconds(), f.Idle * 8 / 1000} {
			lines[i].Points = append(lines[i].Points, [2]float64{float64(n), y})
		}
	}
	fmt.Print("\n", table)
	text, err := json.MarshalIndent(all, "", "  ")
	if err := errors.Join(err, os.MkdirAll(*out, 0o755), os.WriteFile(file, text, 0o644), os.WriteFile(filepath.Join(*out, "planet.md"), []byte(table), 0o644),
		plot.Plot{Title: "Control plane scalability", X: "gateways", Y: "virtual seconds, or kbit/s", Lines: lines}.Save(filepath.Join(*out, "planet.svg"))); err != nil {
		t.Fatal(err)
	}
}

func (f figures) row() string {
	return fmt.Sprintf("| %d | %d | %v | %.0f | %v | %v | %v | %.0f | %.0f | %v | %v | %.1f |\n",
		f.Gateways, f.Sites, f.Start, f.StartBytes/1e3, f.Join, f.Moved, f.Healed, f.Idle, f.IdleWithHeaders,
		f.Wall.Round(time.Second), f.CPU.Round(time.Second), float64(f.Memory)/(1<<30))
}
