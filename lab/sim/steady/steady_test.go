//go:build integration

package steady

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// lots draws what the runtime decides: the order of a map, of ready cases and
// of goroutines, and the global source of package math/rand.
const lots = `package main

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
)

func main() {
	m := make(map[*int]int)
	for i := range 50 {
		m[new(int)] = i
	}
	for round := range 20 {
		for _, i := range m {
			fmt.Print(i, " ")
		}
		a, b := make(chan int, 64), make(chan int, 64)
		for i := range 64 {
			a <- i
			b <- i
		}
		for range 64 {
			select {
			case <-a:
				fmt.Print("a")
			case <-b:
				fmt.Print("b")
			}
		}
		var mu sync.Mutex
		var wg sync.WaitGroup
		for i := range 500 {
			wg.Go(func() {
				x := make([]byte, 1<<16)
				mu.Lock()
				defer mu.Unlock()
				if x[0] == 0 {
					fmt.Print(i, ",")
				}
			})
		}
		wg.Wait()
		fmt.Println(rand.Uint64(), round)
		runtime.GC()
	}
}
`

func TestProgramsRepeatTheirRuns(t *testing.T) {
	dir := t.TempDir()
	source, program := filepath.Join(dir, "main.go"), filepath.Join(dir, "lots")
	edited, err := Go(t.Context(), dir, nil, "build", "-o", program, source)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(source, []byte(lots), 0o600); err != nil {
		t.Fatal(err)
	}
	build(t, edited)
	first := run(t, program)
	for range 5 {
		if again := run(t, program); again != first {
			t.Fatalf("two runs differ:\n%.400s\n%.400s", first, again)
		}
	}
	// Without it they differ, so the test can tell.
	build(t, exec.CommandContext(t.Context(), "go", "build", "-o", program, source))
	one := run(t, program)
	for range 5 {
		if run(t, program) != one {
			return
		}
	}
	t.Error("six runs of a program that draws lots were equal without the overlay")
}

func TestAnotherGoIsRefusedWithWhatToType(t *testing.T) {
	_, err := writeOverlay(goEnv{GOVERSION: "go1.28.1"}, t.TempDir(), nil)
	if err == nil || !strings.Contains(err.Error(), "export GOTOOLCHAIN="+knownGo) {
		t.Errorf("error %v, want the command that selects %s", err, knownGo)
	}
}

// The hint of that error leads to a Go in the module cache.
func TestGoInTheModuleCacheBuildsToo(t *testing.T) {
	goroot, err := exec.CommandContext(t.Context(), "go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("GOMODCACHE", filepath.Dir(strings.TrimSpace(string(goroot)))) // the program needs no module
	t.Chdir(t.TempDir())
	if err := os.WriteFile("main.go", []byte(lots), 0o600); err != nil {
		t.Fatal(err)
	}
	edited, err := Go(t.Context(), t.TempDir(), nil, "build", "-n", "main.go")
	if err != nil {
		t.Fatal(err)
	}
	build(t, edited)
}

func build(t *testing.T, command *exec.Cmd) {
	t.Helper()
	if b, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", command, err, b)
	}
}

func run(t *testing.T, program string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program)
	cmd.Env = append(os.Environ(), Env()...)
	b, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
