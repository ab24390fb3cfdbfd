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
	s := stamper{digests: hostview.Digests{}, budget: 32 << 20, optional: map[string]fs.FileInfo{}}
	s.sources = [][]byte{[]byte(strings.Join(words, " ")), []byte(os.Getenv("PATH"))}
	experiment, _ := os.Stat(experimentFile) // SameFile is false for nil
	stdout, _ := os.Stdout.Stat()
	stderr, _ := os.Stderr.Stat()
	s.own = []fs.FileInfo{experiment, stdout, stderr}
	s.walk(".")
	for _, name := range slices.Sorted(maps.Keys(s.optional)) {
		info := s.optional[name]
		switch isNamed := slices.ContainsFunc(s.sources, func(text []byte) bool { return bytes.Contains(text, []byte(info.Name())) }); {
		case isNamed && info.IsDir():
			s.walk(name)
		case isNamed:
			s.add(name, info.Size())
		}
	}
	return s.digests
}

// stamper is the state of stampWorkingDirectory.
type stamper struct {
	digests  hostview.Digests
	budget   int64                  // the bytes that may still be hashed
	own      []fs.FileInfo          // the experiment file and the output of this command
	sources  [][]byte               // the texts that may name an optional path
	optional map[string]fs.FileInfo // the hidden paths and the documents
}

// walk stamps the files below top. In the working directory itself, it only notes the optional ones.
func (s *stamper) walk(top string) {
	_ = filepath.WalkDir(top, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == top {
			return nil // a pod cannot read the directory either
		}
		info, err := entry.Info()
		hidden := strings.HasPrefix(entry.Name(), ".")
		switch {
		case err != nil:
		case entry.IsDir() && holdsNoProgram(name):
			return fs.SkipDir
		case entry.IsDir() && hidden:
			s.optional[name] = info
			return fs.SkipDir
		case !info.Mode().IsRegular() || len(s.digests) == project.MaxFiles:
		case slices.ContainsFunc(s.own, func(own fs.FileInfo) bool { return os.SameFile(info, own) }):
		case top == "." && (hidden || isDocument(".", name)):
			s.optional[name] = info
		default:
			s.addSource(name, info.Size())
		}
		return nil
	})
}

func holdsNoProgram(dir string) bool {
	return filepath.Base(dir) == "__pycache__" || slices.Contains(versionControl, filepath.Base(dir)) || results.IsDirectory(dir)
}

func (s *stamper) add(name string, size int64) {
	byContent := size <= s.budget
	if s.digests[name] = stamp(name, byContent); byContent {
		s.budget -= size
	}
}

// addSource is add for a file that may name other files.
func (s *stamper) addSource(name string, size int64) {
	if size <= min(maxSource, s.budget) && !project.IsLibrary(name) {
		if text, err := os.ReadFile(name); err == nil && isText(text) {
			s.sources = append(s.sources, text)
		}
	}
	s.add(name, size)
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
