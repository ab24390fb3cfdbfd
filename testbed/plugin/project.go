package plugin

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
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
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/testbed/plugin/image"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/project"
)

// snapshot gives all runs of a results directory the same state of the project, that is, of the user's files.
//
// The results directory keeps that state as a tar archive, and the pods get the files in one of two ways. Without a base
// image, local pods mount an unpacked copy (takeCopy), and see programs of this machine (outside.go). With a base image,
// the pods unpack the tar archive from an image of its own (takeImage).
type snapshot struct {
	file       string // the experiment file or the archive
	experiment *manifest.Experiment
	directory  *results.Directory
	shell      cli.Std // has the variables of the user's shell

	// Exactly one of these two is set. source is the project's directory on this machine.
	// readArchived reads a file of an experiment's archive, which may be unpacked.
	source       *project.Source
	readArchived func(name string, read func(io.Reader) error) error
	// trusted says that the pods may see the user's own programs, and not only those of the system.
	trusted  bool
	unpacked string          // the directory of an unpacked archive, or ""
	resumes  bool            // the results directory has runs already, and has their snapshot
	earlier  results.Project // what those runs have recorded about the project
	outdated []string        // the files that have changed since those runs, and that no pod reads
	warnings []string        // for the user; the report does not need them
	// omissions says what an archive lacks of its author's project, or is "".
	omissions string

	copyDir string          // the temporary directory with the unpacked snapshot
	index   project.Index   // the files in the snapshot
	view    hostview.View   // what the pods see of this machine
	info    results.Project // what this command records about the project
	// digest returns the digest of the snapshot, and stores the snapshot at its first call. It is nil with a base image.
	digest func() (string, error)
}

// newSnapshot finds the project of an experiment file, or of an archive.
func newSnapshot(file string, e *manifest.Experiment, d *results.Directory, replay bool, shell cli.Std) (*snapshot, error) {
	s := &snapshot{file: file, experiment: e, directory: d, shell: shell, trusted: !replay, resumes: len(d.Records) > 0}
	switch {
	case replay:
		s.readArchived = func(name string, read func(io.Reader) error) error { return results.ReadFile(file, name, read) }
	case results.FileOf(file, manifest.ProjectFile) != "": // the experiment file of an unpacked archive
		s.unpacked = filepath.Dir(file)
		s.readArchived = func(name string, read func(io.Reader) error) error { return readFile(results.FileOf(file, name), read) }
	default:
		source, err := projectSource(e.Project, shell.Getenv("HOME"), file)
		s.source = &source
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

func (s *snapshot) close() { _ = os.RemoveAll(s.copyDir) }

// pack writes the current files of the project as a tar archive, from the project's directory or from the archive.
func (s *snapshot) pack(w io.Writer) error {
	if s.source != nil {
		return cli.Hint(s.source.Pack(w),
			"list the files that the pods do not need in "+ignoreFile+", or set spec.project.include or spec.project.maxSize")
	}
	err := s.readArchived(manifest.ProjectFile, func(r io.Reader) error {
		const overhead = project.MaxFiles * 2048 // of the tar format
		limit := s.experiment.Project.MaxSize
		return project.Rewrite(w, io.LimitReader(r, limit+overhead), limit, ownHome(s.shell, s.trusted).edit)
	})
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("the archive has no " + manifest.ProjectFile)
	}
	return err
}

// take gives the snapshot to the experiment. A results directory with runs keeps the snapshot of those runs.
// In that case, take fails if the project, or a recorded file outside the project, has changed since then.
// It compares the project with the stored snapshot in the background, while it unpacks the snapshot.
func (s *snapshot) take(ctx context.Context, checked manifest.Checked, images *image.Set) (err error) {
	if err := s.cautionAboutOmissions(); err != nil {
		return err
	}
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
	s.cautionAboutFiles()
	if s.resumes {
		err = cmp.Or(s.checkUnchanged(ctx, changed, checked.Words), s.checkOutsideUnchanged())
	}
	if err == nil && s.unpacked != "" {
		err = s.cautionAboutEdits()
	}
	return err
}

// takeCopy unpacks the snapshot into the copy that local pods mount. The pods need neither the tar archive nor its
// digest to start, so s.digest makes both from the copy, after the first run.
func (s *snapshot) takeCopy(checked manifest.Checked) (err error) {
	s.copyDir, err = os.MkdirTemp("", "planet-project-")
	if err != nil {
		return err
	}
	// The first command unpacks the project's current files. A command that resumes unpacks the stored snapshot.
	write := s.pack
	if s.resumes {
		write = s.copyStored
	}
	err = pipe(write, func(r io.Reader) (err error) {
		s.index, err = project.Unpack(r, project.Target{Dir: s.copyDir, MaxSize: s.experiment.Project.MaxSize})
		return err
	})
	if err != nil {
		return fmt.Errorf("take the snapshot of the project: %w", err)
	}
	// The back end adds symbolic links to the copy, which must not get into the stored snapshot.
	added := func(name string) bool { return !s.has(name) }
	copied := project.Source{Dir: s.copyDir, MaxSize: s.experiment.Project.MaxSize, Skip: added, Prune: added}
	s.digest = sync.OnceValues(func() (string, error) { return s.store(copied.Pack) })
	return s.addHostView(checked)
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

// store returns the digest of the snapshot in the results directory.
// If the directory has no runs yet, store first saves the output of write there as the snapshot, and then saves s.info.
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
		// The struct hides File.WriteTo, which has a small buffer.
		_, err := bufio.NewReaderSize(struct{ io.Reader }{r}, 256<<10).WriteTo(w)
		return err
	})
}

// hash returns the hashes of the files in the tar archive that write produces.
func (s *snapshot) hash(write func(io.Writer) error) (hashes project.Hashes, err error) {
	err = pipe(write, func(r io.Reader) (err error) {
		hashes, err = project.Hash(r, s.experiment.Project.MaxSize)
		return err
	})
	return hashes, err
}

// pipe runs both functions at the same time, and passes the output of write to read.
// If write fails, read gets that error from its reader.
func pipe(write func(io.Writer) error, read func(io.Reader) error) error {
	var writing sync.WaitGroup
	defer writing.Wait()
	r, w := io.Pipe()
	defer r.Close()
	writing.Go(func() { w.CloseWithError(write(w)) })
	return read(r)
}

// caution adds a warning for the user that also appears in the report.
func (s *snapshot) caution(format string, args ...any) {
	s.directory.Doubts = append(s.directory.Doubts, fmt.Sprintf(format, args...))
}

// warn adds a warning only for the user.
func (s *snapshot) warn(format string, args ...any) {
	s.warnings = append(s.warnings, fmt.Sprintf(format, args...))
}

// cautionAboutEdits is for an unpacked archive. It warns that the pods get the archive's snapshot,
// and names the files that the user has edited in the unpacked directory.
func (s *snapshot) cautionAboutEdits() error {
	s.warn("the pods get the files in %s; to run edited files, unpack that file into a new directory, and copy experiment.yaml there",
		filepath.Join(s.unpacked, manifest.ProjectFile))
	var edited []string
	err := pipe(s.pack, func(r io.Reader) (err error) {
		edited, err = project.Edited(r, s.experiment.Project.MaxSize, s.unpacked)
		return err
	})
	if len(edited) > 0 {
		s.caution("the runs use the archive's snapshot, and not your edits of %s", abbreviate(edited))
	}
	return err
}

// cautionAboutFiles warns the author if the archive will lack the targets of symbolic links.
func (s *snapshot) cautionAboutFiles() {
	if s.source == nil { // the project comes from an archive, so the user is not its author
		return
	}
	if s.experiment.Project.Image == "" { // resolveCommands has named the targets of the links
		return
	}
	// With a base image, the programs come from that image, so only the links to data files get a caution.
	if data := slices.DeleteFunc(s.linksThatLeave(), isProgram); len(data) > 0 {
		s.caution("the archive lacks what these links point to outside the project: %s", abbreviate(data))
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
		link := filepath.Join(s.source.Dir, name)
		target, err := filepath.EvalSymlinks(link)
		if err != nil { // the link dangles on this machine too
			continue
		}
		relative, _ := filepath.Rel(s.source.Dir, target) // both paths are absolute
		if relative != "." && !s.has(relative) {          // "." is the project's directory itself, which the pods always have
			links = append(links, link)
		}
	}
	return links
}

// has reports whether the snapshot has a path, which is relative to the project's directory.
func (s *snapshot) has(name string) bool {
	_, ok := s.index[name]
	return ok
}

// checkUnchanged refuses to resume if files of the project have changed since the earlier runs, and a pod may read them.
// words are those of the experiment's commands.
func (s *snapshot) checkUnchanged(ctx context.Context, changed, words []string) (err error) {
	if changed, err = s.withoutWithdrawn(ctx, changed); err != nil {
		return err
	}
	if s.outdated, err = s.unread(changed, words); err != nil {
		return err
	}
	changed = slices.DeleteFunc(changed, func(name string) bool { return slices.Contains(s.outdated, name) })
	if len(s.outdated) > 0 {
		s.warn("the runs go on with the first snapshot, without your changes of %s, which no program names", abbreviate(s.outdated))
	}
	if len(changed) > 0 {
		return cli.Hint(fmt.Errorf("the project has changed since the runs in %s: %s", s.directory.Path, abbreviate(changed)),
			"name another directory with --out; if these files do not matter, list them in "+ignoreFile+
				", and the runs go on with the first snapshot")
	}
	return nil
}

// withoutWithdrawn drops the paths that the author has deleted, and that git ignores. Like those in ignoreFile, they stay
// in the snapshot, and the archive leaves them out.
func (s *snapshot) withoutWithdrawn(ctx context.Context, changed []string) ([]string, error) {
	if s.source == nil {
		return changed, nil
	}
	deleted := slices.DeleteFunc(slices.Clone(changed), func(name string) bool {
		_, err := os.Lstat(filepath.Join(s.source.Dir, name))
		return !errors.Is(err, fs.ErrNotExist)
	})
	ignored, err := project.GitIgnored(ctx, s.source.Dir, deleted)
	return slices.DeleteFunc(changed, func(name string) bool { return ignored[name] }), err
}

// changedFiles names the files that differ between the stored snapshot and the project.
// It leaves out the files that the user has excluded from the project in the meantime.
func (s *snapshot) changedFiles() ([]string, error) {
	// Comparing the bytes of the two tar archives is several times faster than hashing the files. The bytes also differ if
	// only the time of a file has changed, so the hashes decide after a difference.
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
	if s.source != nil {
		changed = slices.DeleteFunc(changed, s.source.Skip)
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

// cautionAboutOmissions says that an archive lacks files that its author's pods had.
func (s *snapshot) cautionAboutOmissions() error {
	if s.source != nil {
		return nil
	}
	author, err := s.readProjectInfo()
	s.info.LeftOut, s.info.Needed = author.LeftOut, author.Needed
	const advice = "ask the author to pack it again with --publish PATH"
	if len(author.Needed) > 0 {
		s.directory.OtherPrograms = true
		s.omissions = fmt.Sprintf("the archive lacks %s, which the experiment needs; %s", abbreviate(author.Needed), advice)
		s.caution("%s", s.omissions)
	} else if author.LeftOut > 0 {
		s.omissions = fmt.Sprintf("the archive lacks %d hidden or ignored paths of its author's project; if a program misses a file, %s",
			author.LeftOut, advice)
		s.warn("%s", s.omissions)
	}
	return err
}

// currentSource returns the author's directory with the exclusions of this moment. It returns nil for a project from an
// archive. The experiment file of a results directory has a snapshot that no exclusions have been applied to yet.
func (s *snapshot) currentSource() (*project.Source, error) {
	p := s.experiment.Project
	if s.source == nil {
		if s.unpacked == "" || !results.IsDirectory(s.unpacked) {
			return nil, nil
		}
		p.Directory, p.Include = filepath.Join(s.unpacked, ".."), nil // the usual place of the results
		if info, err := os.Stat(s.info.Directory); err == nil && info.IsDir() {
			p.Directory = s.info.Directory
		}
	}
	source, err := projectSource(p, "", s.file)
	return &source, err
}
