// Package steady makes Go programs that do the same each time they run.
//
// A program in a testing/synctest bubble has no time and no input of its own,
// but the Go runtime still draws lots: which case of a select is taken, the
// order of a map, the seeds of hash functions and of package math/rand, and
// when a goroutine is interrupted. Go builds with copies of a few files
// of the runtime in which those lots come from a fixed seed and goroutines run
// until they block. With Env a program built so
// repeats every run exactly, as long as it uses one processor and does no
// input or output that others influence.
//
// For the tests of one machine only: such a program must never see the world,
// its keys are known to everybody.
package steady

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/version"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// edit replaces the only place where old stands in a file of package runtime.
type edit struct {
	file     string
	old, new string
	why      string
}

var edits = []edit{
	{
		"rand.go", "seed[i%len(seed)] ^= c", "_ = c; seed[i%len(seed)] ^= byte(i + 1)",
		"the kernel's random bytes seed everything",
	},
	{
		"rand.go", "c := &mp.chacha8\n\tfor", "c := &m0.chacha8\n\tfor",
		"each thread has a state of its own, and which thread runs is chance",
	},
	{
		"rand.go", "mp.cheaprand = uint32(rand())\n\tmp.cheaprand64 = rand()", "mp.cheaprand = uint32(seed[0])\n\tmp.cheaprand64 = seed[0]",
		"as above: how many threads there are is chance too",
	},
	{
		"rand.go", "func cheaprand() uint32 {\n\tmp := getg().m\n", "func cheaprand() uint32 {\n\tmp := &m0\n",
		"as above",
	},
	{
		"rand.go", "mp := getg().m\n\t\t// Implement wyrand", "mp := &m0\n\t\t// Implement wyrand",
		"as above",
	},
	{
		"proc.go", "const haveSysmon = GOARCH != \"wasm\"", "const haveSysmon = false",
		"the monitor interrupts goroutines by the wall clock",
	},
	{
		"proc.go", "if pp.schedtick%61 == 0 && !sched.runq.empty() {", "if false {",
		"the collector's turns count too",
	},
	{
		"mgc.go", "func GC() {\n", "func GC() {\n\tchacha, cheap, cheap64 := m0.chacha8, m0.cheaprand, m0.cheaprand64\n" +
			"\tdefer func() { m0.chacha8, m0.cheaprand, m0.cheaprand64 = chacha, cheap, cheap64 }()\n",
		"how many lots the collector draws depends on the wall clock",
	},
	{
		"mem_linux.go", "if debug.disablethp != 0 {\n\t\tsysNoHugePageOS(v, n)", "if true {\n\t\tsysHugePageOS(v, n)",
		"speed: a quarter of a run went into page faults and misses of the TLB",
	},
	{
		"mgcscavenge.go", "if lastHeapGoal == 0 {", "if true {",
		"speed: what is given back to the kernel would be wanted again at once",
	},
	{
		"synctest.go", "var bubbleGen atomic.Uint64", skipTime + "var bubbleGen atomic.Uint64",
		"years: waiting for a day costs millions of timer events",
	},
}

// skipTime adds runtime.SkipTime. It advances both clocks of the caller's bubble by d nanoseconds, as if all
// goroutines had been stopped for that long. A timer that expires meanwhile fires once, after delay of the time
// that it had left. delay must not decrease, so that the timer heap stays ordered. Call it after synctest.Wait.
const skipTime = `func SkipTime(d int64, delay func(left int64) int64) {
	b := getg().bubble
	later := func(when int64) int64 {
		if when <= 0 {
			return when
		}
		return max(when, b.now+d+delay(max(when-b.now, 0)))
	}
	b.timers.lock()
	for i := range b.timers.heap {
		entry := &b.timers.heap[i]
		entry.when, entry.timer.when = later(entry.when), later(entry.timer.when)
	}
	b.timers.updateMinWhenHeap()
	b.timers.minWhenModified.Store(later(b.timers.minWhenModified.Load()))
	b.now += d
	b.timers.unlock()
}

`

// Env are the variables that a program needs besides that runtime: one
// processor, no interruptions, and garbage collections only where it calls
// runtime.GC, all at once.
func Env() []string {
	return []string{"GOMAXPROCS=1", "GOGC=off", "GODEBUG=asyncpreemptoff=1,gcstoptheworld=2"}
}

// knownGo is a version of Go whose runtime the edits fit. They are tried with every version of that series.
const knownGo = "go1.27.5"

// Go returns a go command that builds with the edited runtime, such as Go(ctx, dir, nil, "test", "-c", ...).
// The copies of the files are written into dir. more are further replacements, by the path that they replace.
func Go(ctx context.Context, dir string, more map[string]string, verb string, args ...string) (*exec.Cmd, error) {
	out, err := exec.CommandContext(ctx, "go", "env", "-json", "GOROOT", "GOVERSION", "GOMODCACHE").Output()
	if err != nil {
		return nil, fmt.Errorf("go env: %w", err)
	}
	var env goEnv
	if err := json.Unmarshal(out, &env); err != nil {
		return nil, fmt.Errorf("go env: %w", err)
	}
	list, err := writeOverlay(env, dir, more)
	if err != nil {
		return nil, err
	}
	command := exec.CommandContext(ctx, filepath.Join(env.GOROOT, "bin", "go"), append([]string{verb, "-overlay", list}, args...)...)
	if strings.HasPrefix(env.GOROOT, env.GOMODCACHE+string(filepath.Separator)) {
		// GOTOOLCHAIN has put this Go into the module cache, and the go command replaces no file below the path of that cache
		// (BuildInit in cmd/go/internal/work). Under another path, the cache has the same modules.
		link := filepath.Join(dir, "modules")
		if err := os.Symlink(env.GOMODCACHE, link); err != nil && !errors.Is(err, fs.ErrExist) {
			return nil, err
		}
		command.Env = append(os.Environ(), "GOMODCACHE="+link, "GOTOOLCHAIN=local")
	}
	return command, nil
}

type goEnv struct{ GOROOT, GOVERSION, GOMODCACHE string }

func (env goEnv) unknownRuntime() error {
	return fmt.Errorf("the simulator edits the runtime of %s, and cannot edit that of %s; "+
		"type export GOTOOLCHAIN=%[1]s, and then repeat the command", knownGo, env.GOVERSION)
}

// writeOverlay writes the copies and their list into dir, and returns the file for the flag -overlay.
func writeOverlay(env goEnv, dir string, more map[string]string) (string, error) {
	if version.Lang(env.GOVERSION) != version.Lang(knownGo) {
		return "", env.unknownRuntime()
	}
	src := filepath.Join(env.GOROOT, "src", "runtime")
	texts := make(map[string]string)
	for _, e := range edits {
		text, read := texts[e.file]
		if !read {
			b, err := os.ReadFile(filepath.Join(src, e.file))
			if err != nil {
				return "", err
			}
			text = string(b)
		}
		if n := strings.Count(text, e.old); n != 1 {
			return "", fmt.Errorf("%s has %d places like %q: %w", e.file, n, e.old, env.unknownRuntime())
		}
		texts[e.file] = strings.Replace(text, e.old, e.new, 1)
	}
	replace := make(map[string]string)
	maps.Copy(replace, more)
	for file, text := range texts {
		to := filepath.Join(dir, file)
		if err := os.WriteFile(to, []byte(text), 0o600); err != nil {
			return "", err
		}
		replace[filepath.Join(src, file)] = to
	}
	list, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, list, 0o600)
}
