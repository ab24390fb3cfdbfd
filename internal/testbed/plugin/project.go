package plugin

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/image"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/internal/testbed/project"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// snapshot gives all runs of a results directory one state of the project.
type snapshot struct {
	experiment *manifest.Experiment
	directory  *results.Directory
	shell      cli.Std

	// The files come from the project's directory, or else from an archive, which may be unpacked.
	live   *project.Source
	stored func(name string, read func(io.Reader) error) error
	// trusted says that the pods may see the user's own programs, and not only those of the system.
	trusted  bool
	unpacked string          // the directory of an unpacked archive, or ""
	resumes  bool            // the directory has runs, and their snapshot
	earlier  results.Project // of those runs
	warnings []string        // for the user; the report does not need them

	files string // the temporary directory with the unpacked snapshot
	index project.Index
	view  hostview.View
	info  results.Project
	// digest stores the snapshot at its first call. It is nil with a base image.
	digest func() (string, error)
}

// newSnapshot finds the project of an experiment file, or of an archive.
func newSnapshot(file string, e *manifest.Experiment, d *results.Directory, replay bool, shell cli.Std) (*snapshot, error) {
	s := &snapshot{experiment: e, directory: d, shell: shell, trusted: !replay, resumes: len(d.Records) > 0}
	switch {
	case replay:
		s.stored = func(name string, read func(io.Reader) error) error { return results.ReadFile(file, name, read) }
	case results.FileOf(file, manifest.ProjectFile) != "":
		s.unpacked = filepath.Dir(file)
		s.stored = func(name string, read func(io.Reader) error) error { return readFile(results.FileOf(file, name), read) }
	default:
		source, err := projectSource(e.Project, shell.Getenv("HOME"), file)
		s.live = &source
		return s, err
	}
	return s, nil
}

func readFile(name string, read func(io.Reader) error) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	return read(f)
}

func (s *snapshot) close() { _ = os.RemoveAll(s.files) }

func (s *snapshot) pack(w io.Writer) error {
	if s.live != nil {
		return cli.Hint(s.live.Pack(w),
			"list the files that the pods do not need in "+ignoreFile+", or set spec.project.include or spec.project.maxSize")
	}
	err := s.stored(manifest.ProjectFile, func(r io.Reader) error {
		const overhead = project.MaxFiles * 2048 // of the tar format
		_, err := io.Copy(w, io.LimitReader(r, s.experiment.Project.MaxSize+overhead))
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("the archive has no " + manifest.ProjectFile)
	}
	return err
}

// take takes the snapshot, unless the directory has runs of an earlier snapshot, and gives it to the experiment.
func (s *snapshot) take(checked manifest.Checked, images *image.Set) (err error) {
	var changed []string
	var comparing errgroup.Group
	if s.resumes {
		s.earlier, err = s.directory.Project()
		if err != nil {
			return err
		}
		comparing.Go(func() (err error) {
			changed, err = s.changedFiles()
			return err
		})
	}
	if s.experiment.Project.Image == "" {
		err = s.takeCopy(checked)
	} else {
		err = s.takeImage(images)
	}
	if err := cmp.Or(err, comparing.Wait()); err != nil {
		return err
	}
	s.doubtFiles()
	if s.resumes {
		err = cmp.Or(s.checkUnchanged(changed), s.checkOutsideUnchanged())
	}
	if err == nil && s.unpacked != "" {
		err = s.doubtEdits()
	}
	return err
}

// takeCopy makes the copy that local pods mount. The pods need neither the file of the snapshot nor its digest, so store
// makes both from the copy, after the first run.
func (s *snapshot) takeCopy(checked manifest.Checked) (err error) {
	s.files, err = os.MkdirTemp("", "planet-project-")
	if err != nil {
		return err
	}
	write := s.pack
	if s.resumes {
		write = s.copyStored
	}
	err = pipe(write, func(r io.Reader) (err error) {
		s.index, err = project.Unpack(r, project.Target{Dir: s.files, MaxSize: s.experiment.Project.MaxSize})
		return err
	})
	if err != nil {
		return fmt.Errorf("take the snapshot of the project: %w", err)
	}
	// The back end adds symbolic links to the copy.
	added := func(name string) bool { return !s.has(name) }
	copied := project.Source{Dir: s.files, MaxSize: s.experiment.Project.MaxSize, Skip: added, Prune: added}
	s.digest = sync.OnceValues(func() (string, error) { return s.store(copied.Pack) })
	return s.surround(checked)
}

// takeImage makes the image from which the pods unpack the snapshot on a base image.
func (s *snapshot) takeImage(images *image.Set) error {
	if _, err := s.store(s.pack); err != nil {
		return err
	}
	err := readFile(s.directory.SnapshotPath(), func(r io.Reader) (err error) {
		s.index, err = project.ReadIndex(r, s.experiment.Project.MaxSize)
		return err
	})
	if err != nil {
		return err
	}
	return images.AddFile(manifest.ProjectContainer, s.directory.SnapshotPath())
}

// store gives a results directory without runs the snapshot, and returns the digest of the directory's snapshot.
func (s *snapshot) store(write func(io.Writer) error) (digest string, _ error) {
	if !s.resumes {
		if err := s.directory.WriteSnapshot(write); err != nil {
			return "", err
		}
	}
	hashes, err := s.hash(s.copyStored)
	if err != nil {
		return "", fmt.Errorf("read the snapshot of the project: %w", err)
	}
	s.info.Digest = hashes.Digest()
	if s.resumes {
		return s.info.Digest, nil
	}
	return s.info.Digest, s.directory.SetProject(s.info)
}

// copyStored writes the snapshot of the results directory.
func (s *snapshot) copyStored(w io.Writer) error {
	return readFile(s.directory.SnapshotPath(), func(r io.Reader) error {
		_, err := bufio.NewReaderSize(struct{ io.Reader }{r}, 256<<10).WriteTo(w) // File.WriteTo has a small buffer
		return err
	})
}

func (s *snapshot) hash(write func(io.Writer) error) (hashes project.Hashes, err error) {
	err = pipe(write, func(r io.Reader) (err error) {
		hashes, err = project.Hash(r, s.experiment.Project.MaxSize)
		return err
	})
	return hashes, err
}

// pipe runs both functions at the same time. read gets the error of write.
func pipe(write func(io.Writer) error, read func(io.Reader) error) error {
	var writing sync.WaitGroup
	defer writing.Wait()
	r, w := io.Pipe()
	defer r.Close()
	writing.Go(func() { w.CloseWithError(write(w)) })
	return read(r)
}

func (s *snapshot) doubt(format string, args ...any) {
	s.directory.Doubts = append(s.directory.Doubts, fmt.Sprintf(format, args...))
}

func (s *snapshot) warn(format string, args ...any) {
	s.warnings = append(s.warnings, fmt.Sprintf(format, args...))
}

// doubtEdits says that the pods of an unpacked archive get its snapshot, and names the files that the user has edited beside it.
func (s *snapshot) doubtEdits() error {
	s.warn("the pods get the files in %s; to run edited files, unpack that file into a new directory, and copy experiment.yaml there",
		filepath.Join(s.unpacked, manifest.ProjectFile))
	var edited []string
	err := pipe(s.pack, func(r io.Reader) (err error) {
		edited, err = project.Edited(r, s.experiment.Project.MaxSize, s.unpacked)
		return err
	})
	if len(edited) > 0 {
		s.doubt("the runs use the archive's snapshot, and not your edits of %s", abbreviate(edited))
	}
	return err
}

// doubtFiles names what the author of an archive must know about its files.
func (s *snapshot) doubtFiles() {
	if s.live == nil {
		return
	}
	if secrets := s.index.Secrets(); len(secrets) > 0 {
		s.doubt("the archive gets files that look like secrets: %s; to leave them out, list them in %s and choose a new --out",
			abbreviate(secrets), ignoreFile)
	}
	if s.experiment.Project.Image == "" { // resolveCommands has named the targets of the links
		return
	}
	if data := slices.DeleteFunc(s.linksThatLeave(), isProgram); len(data) > 0 {
		s.doubt("the archive lacks what these links point to outside the project: %s", abbreviate(data))
	}
}

func abbreviate(names []string) string { return textfmt.Abbreviate(names, 10, ", ", " and ") }

func isProgram(file string) bool {
	info, err := os.Stat(file)
	return err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0
}

// linksThatLeave returns the paths of the symbolic links in the project's directory whose targets the snapshot lacks.
func (s *snapshot) linksThatLeave() (links []string) {
	for _, name := range slices.Sorted(maps.Keys(s.index)) {
		if s.index[name].Link == "" {
			continue
		}
		link := filepath.Join(s.live.Dir, name)
		target, err := filepath.EvalSymlinks(link)
		if relative, _ := filepath.Rel(s.live.Dir, target); err == nil && relative != "." && !s.has(relative) {
			links = append(links, link)
		}
	}
	return links
}

func (s *snapshot) has(name string) bool {
	_, ok := s.index[name]
	return ok
}

// checkUnchanged refuses to add runs to those of other files.
func (s *snapshot) checkUnchanged(changed []string) error {
	if len(changed) > 0 {
		return cli.Hint(fmt.Errorf("the project has changed since the runs in %s: %s", s.directory.Path, abbreviate(changed)),
			"name another directory with --out; if these files do not matter, list them in "+ignoreFile+
				", and the runs go on with the first snapshot")
	}
	return nil
}

// changedFiles names the files that differ between the snapshot and the project, unless the user ignores them by now.
func (s *snapshot) changedFiles() ([]string, error) {
	// Comparing bytes is several times faster than hashing them. A mere change of a file's time needs the hashes.
	err := readFile(s.directory.SnapshotPath(), func(stored io.Reader) error { return s.pack(&comparer{want: bufio.NewReader(stored)}) })
	if err == nil {
		return nil, nil
	}
	stored, err := s.hash(s.copyStored)
	if err != nil {
		return nil, fmt.Errorf("read the snapshot of the project: %w", err)
	}
	current, err := s.hash(s.pack)
	if err != nil {
		return nil, err
	}
	changed := stored.Changed(current)
	if s.live != nil {
		changed = slices.DeleteFunc(changed, s.live.Skip)
	}
	return changed, nil
}

// comparer is a writer that fails at the first difference from a reader.
type comparer struct {
	want   io.Reader
	buffer []byte
}

func (c *comparer) Write(b []byte) (int, error) {
	c.buffer = slices.Grow(c.buffer[:0], len(b))[:len(b)]
	if _, err := io.ReadFull(c.want, c.buffer); err != nil || !bytes.Equal(b, c.buffer) {
		return 0, errors.New("the bytes differ")
	}
	return len(b), nil
}
