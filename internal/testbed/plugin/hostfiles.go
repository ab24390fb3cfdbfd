package plugin

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/planetmesh/planetmesh/internal/testbed/plugin/backend/local"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/hostview"
)

// hashHostFiles hashes the files and programs of this machine that the words of commands name, also inside shell scripts.
func hashHostFiles(words []string) string {
	visible := local.HostDirs()
	sum := sha256.New()
	for _, name := range hostview.Words(words) {
		program, _ := exec.LookPath(name) // most words are no programs
		for _, file := range []string{name, program} {
			if absolute, err := filepath.Abs(file); err == nil && local.Inside(absolute, visible) {
				copyRegularFile(sum, absolute)
			}
		}
	}
	return fmt.Sprintf("%x", sum.Sum(nil))
}

// watchHostFiles returns a function that names the files that differ from now. A pod with manifest.HostImage sees them as they change.
func watchHostFiles(words []string) func() []string {
	var files []string
	for _, name := range hostview.Words(words) {
		program, _ := exec.LookPath(name)
		files = append(files, name, program)
	}
	var view hostview.View
	for _, dir := range local.HostDirs() {
		if resolved, err := filepath.EvalSymlinks(dir); err == nil {
			view.Mounts = append(view.Mounts, resolved)
		}
	}
	for i, name := range files {
		files[i], _ = filepath.Abs(name) // Hash leaves out what is no file
	}
	digests := view.Hash(files)
	return func() []string { return digests.Differences(view.Hash(digests.Files())) }
}

// copyRegularFile leaves out what this user cannot read, because the pods cannot read that either.
func copyRegularFile(w io.Writer, name string) {
	if info, err := os.Stat(name); err != nil || !info.Mode().IsRegular() {
		return
	}
	f, err := os.Open(name)
	if err != nil {
		return
	}
	defer f.Close()
	_, _ = io.Copy(w, f)
}
