package plugin

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/planetmesh/planetmesh/testbed/plugin/backend/local"
	"github.com/planetmesh/planetmesh/testbed/plugin/hostview"
)

// A pod with the image $(planet.host) reads the programs and files of this machine directly, without a snapshot.
// If the user rebuilds a program, later runs measure another program than earlier runs. To detect such a change, planet
// hashes each file that a word of the pods' commands names, either as a path or as a program in PATH.

// hashHostFiles returns one hash of all files and programs of this machine that the words of commands name.
// A word that is a shell script is split into its own words.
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

// watchHostFiles hashes the files and programs that the words of commands name. The returned function names the files
// that have changed since then. A pod with manifest.HostImage has no copy of these files, so it sees each change.
func watchHostFiles(words []string) func() []string {
	var files []string
	for _, name := range hostview.Words(words) {
		program, _ := exec.LookPath(name) // most words are no programs
		files = append(files, name, program)
	}
	// The view has the directories that the pods can read. Its method Hash ignores all files outside them.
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

// copyRegularFile writes the content of a regular file to w. It ignores errors, because the pods cannot read a file
// that this user cannot read.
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
