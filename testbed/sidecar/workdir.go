package sidecar

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// WrittenDir is the directory in OutputDir that has, for each container, the files that it wrote into its working directory.
const WrittenDir = "planet-workdir"

// Limits of what is collected from the working directory of a container.
const (
	maxWrittenSize  = 32 << 20
	maxWrittenFiles = 1000
)

// notWorkingDirs hold no results, even if the working directory is the root.
var notWorkingDirs = []string{
	"/bin", "/dev", "/etc", "/lib", "/opt", "/proc", "/run", "/sbin", "/sys", "/tmp", "/usr", "/var", InfoDir, OutputDir, RunDir,
}

// markStart returns when the container first started, by the clock of the file systems. A file keeps that time over restarts.
func (s *supervisor) markStart() (int64, error) {
	f, err := os.OpenFile(s.runPath(s.container+".started"), os.O_RDONLY|os.O_CREATE, 0o644)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	var st unix.Stat_t
	err = unix.Fstat(int(f.Fd()), &st)
	return st.Ctim.Nano(), err
}

type writtenFile struct {
	name string
	size int64
}

// writtenFiles returns the regular files below dir that have changed since a time, without those of other mounts.
func (s *supervisor) writtenFiles(dir string, since int64) (files []writtenFile) {
	var top unix.Stat_t
	// A read-only directory is the live view of the user's machine, in which only the user changes files.
	readOnly := errors.Is(unix.Access(dir, unix.W_OK), unix.EROFS)
	if unix.Stat(dir, &top) != nil || readOnly || strings.HasPrefix(dir+"/", s.outputPath(".")+"/") {
		return nil
	}
	_ = filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err != nil || name == dir || unix.Lstat(name, &st) != nil {
			return nil // the program could not write there either
		}
		isVolume := name == s.outputPath(".") || name == s.runPath(".")
		if entry.IsDir() && (st.Dev != top.Dev || isVolume || entry.Name() == "__pycache__" || slices.Contains(notWorkingDirs, name)) {
			return fs.SkipDir
		}
		if entry.Type().IsRegular() && st.Ctim.Nano() >= since {
			files = append(files, writtenFile{strings.TrimPrefix(name[len(dir):], "/"), st.Size})
		}
		return nil
	})
	return files
}

// collectWritten copies the files that the program has written into its working directory to WrittenDir.
// It begins with the smallest files, so that a database does not displace the results, and names the files that it leaves.
func (s *supervisor) collectWritten(since int64) error {
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	files := s.writtenFiles(dir, since)
	slices.SortStableFunc(files, func(a, b writtenFile) int { return cmp.Compare(a.size, b.size) })
	var total int64
	var left []string
	for i, f := range files {
		total += f.size
		fits := total <= maxWrittenSize && i < maxWrittenFiles
		if !fits || copyFile(filepath.Join(dir, f.name), s.outputPath(filepath.Join(WrittenDir, s.container, f.name)), f.size) != nil {
			left = append(left, f.name)
		}
	}
	if len(left) > 0 {
		s.note(Entry{Problem: fmt.Sprintf("these files of its working directory are unreadable, or beyond the limit of %d MiB and %d files, "+
			"and are not collected: %.1000s; write large results to %s",
			maxWrittenSize>>20, maxWrittenFiles, textfmt.Abbreviate(left, 5, ", ", " and "), OutputDir)})
	}
	_ = os.Chmod(s.outputPath(WrittenDir), 0o777) // the pod's other containers may run as other users
	return nil
}

func copyFile(from, to string, size int64) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, io.LimitReader(in, size))
	return errors.Join(err, out.Close())
}
