package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/planetmesh/planetmesh/lab/sim/steady"
)

const home = "lab/sim/trust"

const skipSource = `package play

import "runtime"

func skipTime(d int64, delay func(left int64) int64) { runtime.SkipTime(d, delay) }
`

// build compiles the program that runs one schedule into dir. It has a deterministic runtime, and the defect in the file
// patch, unless that is empty. The tree is not changed.
func build(ctx context.Context, dir, patch string) (program string, err error) {
	sources := map[string]string{home + "/play/skip.go": skipSource}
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
	compile, err := steady.Go(ctx, dir, replace, "test", "-c", "-vet=off", "-o", program, "./"+home+"/play")
	if err != nil {
		return "", err
	}
	if text, err := compile.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the simulator: %w\n%s", err, text)
	}
	return program, nil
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
		if err := copyFile(f[1], filepath.Join(dir, f[1])); err != nil {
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

func copyFile(from, to string) error {
	b, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	return os.WriteFile(to, b, 0o600)
}

func command(ctx context.Context, name string, args ...string) error {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, out)
	}
	return nil
}
