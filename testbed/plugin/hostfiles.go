package plugin

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend/local"
	"github.com/planetmesh/planetmesh/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/project"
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

// watchWorkingDirectory covers the files that no command names, such as modules. It fails if one has changed since the
// directory's first run, and the returned function names those that change later. A new file changes no program by itself.
func watchWorkingDirectory(d *results.Directory, experimentFile string, words []string) (func() []string, error) {
	first, err := d.HostFiles(func() hostview.Digests { return stampWorkingDirectory(experimentFile, words) })
	if err != nil {
		return nil, err
	}
	changes := func() []string {
		now := hostview.Digests{}
		for name, was := range first {
			now[name] = stamp(name, strings.HasPrefix(was, "sha256:"))
		}
		return first.Differences(now)
	}
	if changed := changes(); len(changed) > 0 {
		return nil, cli.Hint(fmt.Errorf("the working directory has changed since the runs in %s: %s", d.Path, abbreviate(changed)),
			"restore those files, or name another directory with --out")
	}
	return changes, nil
}

// stampWorkingDirectory returns a digest of each file that may belong to a program. It leaves out results, the experiment
// file, the output of this command, and the hidden paths and documents that no source, no word of a command
// and no entry of PATH names. It reads only so much, because each run repeats that.
func stampWorkingDirectory(experimentFile string, words []string) hostview.Digests {
	digests, budget := hostview.Digests{}, int64(32<<20)
	experiment, _ := os.Stat(experimentFile) // SameFile is false for nil
	stdout, _ := os.Stdout.Stat()
	stderr, _ := os.Stderr.Stat()
	add := func(name string, size int64) {
		byContent := size <= budget
		if digests[name] = stamp(name, byContent); byContent {
			budget -= size
		}
	}
	sources := [][]byte{[]byte(strings.Join(words, " ")), []byte(os.Getenv("PATH"))}
	optional := map[string]fs.DirEntry{} // the hidden paths and the documents
	top := "."
	visit := func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == top {
			return nil // a pod cannot read the directory either
		}
		hidden := strings.HasPrefix(entry.Name(), ".")
		if entry.IsDir() && (entry.Name() == "__pycache__" || slices.Contains(versionControl, entry.Name()) || results.IsDirectory(name)) {
			return fs.SkipDir
		} else if entry.IsDir() && hidden {
			optional[name] = entry
			return fs.SkipDir
		}
		info, err := entry.Info()
		if err != nil || !info.Mode().IsRegular() || len(digests) == project.MaxFiles {
			return nil
		}
		switch {
		case os.SameFile(info, experiment) || os.SameFile(info, stdout) || os.SameFile(info, stderr):
		case top == "." && (hidden || isDocument(".", name)):
			optional[name] = entry
		default:
			if info.Size() <= min(maxSource, budget) && !project.IsLibrary(name) {
				if text, err := os.ReadFile(name); err == nil && isText(text) {
					sources = append(sources, text)
				}
			}
			add(name, info.Size())
		}
		return nil
	}
	_ = filepath.WalkDir(top, visit)
	for _, name := range slices.Sorted(maps.Keys(optional)) {
		info, err := optional[name].Info()
		if err != nil || !slices.ContainsFunc(sources, func(text []byte) bool { return bytes.Contains(text, []byte(info.Name())) }) {
			continue
		}
		if top = name; info.IsDir() {
			_ = filepath.WalkDir(top, visit)
		} else {
			add(name, info.Size())
		}
	}
	return digests
}

// stamp returns a digest of the content of a file, or of its size and time. It returns "" for a missing file.
func stamp(name string, byContent bool) string {
	info, err := os.Stat(name)
	switch {
	case err != nil:
		return ""
	case !byContent:
		return fmt.Sprintf("stat:%d,%d", info.Size(), info.ModTime().UnixNano())
	}
	sum := sha256.New()
	copyRegularFile(sum, name)
	return fmt.Sprintf("sha256:%x", sum.Sum(nil))
}
