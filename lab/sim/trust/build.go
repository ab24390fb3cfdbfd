package main

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/planetmesh/planetmesh/lab/sim/steady"
)

const (
	home   = "lab/sim/trust"
	module = "github.com/planetmesh/planetmesh"
	// previousRelease is the last release without the replicated ledger. The oracle excuses the defects of that release,
	// so a later release must not take its place.
	previousRelease = "0.2.0"
	// previousModule is the name under which the previous release is compiled into the simulator.
	previousModule = "github.com/planetmesh/previous"
)

const skipSource = `package play

import "runtime"

func skipTime(d int64, delay func(left int64) int64) { runtime.SkipTime(d, delay) }
`

// mutexSource replaces sync.Mutex in the previous release, which holds some during requests to peers. testing/synctest stops
// the clock while a goroutine waits for a sync.Mutex, but not for a sync.Cond.
const mutexSource = `package overlay

import "sync"

type condMutex struct {
	mu   sync.Mutex
	free sync.Cond
	held bool
}

func (m *condMutex) Lock() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for m.free.L = &m.mu; m.held; {
		m.free.Wait()
	}
	m.held = true
}

func (m *condMutex) Unlock() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.held = false
	m.free.Signal()
}
`

// build compiles the program that runs one schedule into dir. It has a deterministic runtime, the previous release next
// to this tree, and the defect in the file patch, unless that is empty. The tree is not changed.
func build(ctx context.Context, dir, patch string) (program string, err error) {
	modfile, err := addPreviousRelease(ctx, dir)
	if err != nil {
		return "", err
	}
	adapter, err := os.ReadFile(home + "/release/current/current.go")
	if err != nil {
		return "", err
	}
	sources := map[string]string{
		home + "/play/skip.go":                 skipSource,
		home + "/release/previous/previous.go": strings.NewReplacer("package current", "package previous", module+"/overlay", previousModule+"/overlay").Replace(string(adapter)),
	}
	if patch != "" {
		if err := applyPatch(ctx, patch, filepath.Join(dir, "patched"), sources); err != nil {
			return "", err
		}
	}
	replace := make(map[string]string)
	for name, text := range sources {
		replace[name] = filepath.Join(dir, strings.ReplaceAll(name, "/", "_"))
		if err := os.WriteFile(replace[name], []byte(text), 0o600); err != nil {
			return "", err
		}
	}
	program = filepath.Join(dir, "play.test")
	compile, err := steady.Go(ctx, dir, replace, "test", "-c", "-vet=off", "-modfile", modfile, "-o", program, "./"+home+"/play")
	if err != nil {
		return "", err
	}
	if text, err := compile.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the simulator: %w\n%s", err, text)
	}
	return program, nil
}

// addPreviousRelease extracts the previous release as a module of another name, and returns a go.mod that requires it.
func addPreviousRelease(ctx context.Context, dir string) (modfile string, err error) {
	source := filepath.Join(dir, "previous")
	if err := command(ctx, ".ci/release", "source", previousRelease, source); err != nil {
		return "", err
	}
	err = filepath.WalkDir(source, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" {
			return err
		}
		return copyFile(path, path, func(b []byte) []byte {
			if mutex := []byte(" sync.Mutex"); filepath.Dir(path) == filepath.Join(source, "overlay") && bytes.Contains(b, mutex) {
				b = append(bytes.ReplaceAll(b, mutex, []byte(" condMutex")), "\nvar _ sync.Locker\n"...)
			}
			return bytes.ReplaceAll(b, []byte(`"`+module+"/"), []byte(`"`+previousModule+"/"))
		})
	})
	if err != nil {
		return "", err
	}
	if err := os.WriteFile(filepath.Join(source, "overlay", "condmutex.go"), []byte(mutexSource), 0o600); err != nil {
		return "", err
	}
	// Without requirements of its own, it is built with the dependencies of this tree.
	if err := os.WriteFile(filepath.Join(source, "go.mod"), []byte("module "+previousModule+"\n\ngo 1.26\n"), 0o600); err != nil {
		return "", err
	}
	if err := copyFile("go.sum", filepath.Join(dir, "go.sum"), bytes.Clone); err != nil {
		return "", err
	}
	modfile = filepath.Join(dir, "go.mod")
	return modfile, copyFile("go.mod", modfile, func(b []byte) []byte {
		return fmt.Appendf(b, "\nrequire %s v0.0.0\n\nreplace %[1]s => %s\n", previousModule, source)
	})
}

var patchedFile = regexp.MustCompile(`(?m)^\+\+\+ b/(\S+)`)

// applyPatch applies a patch to copies of its files in dir, and adds the results to sources.
func applyPatch(ctx context.Context, patch, dir string, sources map[string]string) error {
	text, err := os.ReadFile(patch)
	if err != nil {
		return err
	}
	files := patchedFile.FindAllStringSubmatch(string(text), -1)
	for _, f := range files {
		if err := copyFile(f[1], filepath.Join(dir, f[1]), bytes.Clone); err != nil {
			return err
		}
	}
	if patch, err = filepath.Abs(patch); err != nil {
		return err
	}
	if err := command(ctx, "git", "-C", dir, "--git-dir=none", "apply", "-C1", patch); err != nil {
		return fmt.Errorf("%s no longer fits the code; write the defect again and save it with git diff: %w", patch, err)
	}
	for _, f := range files {
		patched, err := os.ReadFile(filepath.Join(dir, f[1]))
		if err != nil {
			return err
		}
		sources[f[1]] = string(patched)
	}
	return nil
}

func copyFile(from, to string, change func([]byte) []byte) error {
	b, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	return os.WriteFile(to, change(b), 0o600)
}

func command(ctx context.Context, name string, args ...string) error {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, out)
	}
	return nil
}
