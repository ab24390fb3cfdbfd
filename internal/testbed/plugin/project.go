package plugin

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/image"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/internal/testbed/project"
	"github.com/planetmesh/planetmesh/internal/textfmt"
)

// snapshot gives all runs of a results directory one state of the project.
type snapshot struct {
	experiment *manifest.Experiment
	directory  *results.Directory
	getenv     func(string) string

	// The files come from the project's directory, or else from an archive, which may be unpacked.
	live   *project.Source
	stored func(name string, read func(io.Reader) error) error
	// trusted says that the pods may see the user's own programs, and not only those of the system.
	trusted bool
	resumes bool // the directory has runs, and their snapshot

	files string // the temporary directory with the unpacked snapshot
	index project.Index
	view  hostview.View
	info  results.Project
	// digest stores the snapshot at its first call. It is nil with a base image.
	digest func() (string, error)
}

// newSnapshot finds the project of an experiment file, or of an archive.
func newSnapshot(file string, e *manifest.Experiment, d *results.Directory, replay bool, getenv func(string) string) (*snapshot, error) {
	s := &snapshot{experiment: e, directory: d, getenv: getenv, trusted: !replay, resumes: len(d.Records) > 0}
	switch {
	case replay:
		s.stored = func(name string, read func(io.Reader) error) error { return results.ReadFile(file, name, read) }
	case results.FileOf(file, manifest.ProjectFile) != "":
		s.stored = func(name string, read func(io.Reader) error) error { return readFile(results.FileOf(file, name), read) }
	default:
		source, err := projectSource(e.Project, getenv("HOME"), file)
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
func (s *snapshot) take(words []string, images *image.Set) error {
	var changed []string
	var comparing errgroup.Group
	if s.resumes {
		comparing.Go(func() (err error) {
			changed, err = s.changedFiles()
			return err
		})
	}
	var err error
	if s.experiment.Project.Image == "" {
		err = s.takeCopy(words)
	} else {
		err = s.takeImage(images)
	}
	if err := cmp.Or(err, comparing.Wait()); err != nil {
		return err
	}
	s.doubtFiles()
	if s.resumes {
		return s.checkUnchanged(changed)
	}
	return nil
}

// takeCopy makes the copy that local pods mount. The pods need neither the file of the snapshot nor its digest, so store
// makes both from the copy, after the first run.
func (s *snapshot) takeCopy(words []string) (err error) {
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
	return s.surround(words)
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

// changedPrograms names the programs outside the project that have changed since take.
func (s *snapshot) changedPrograms() []string {
	return s.info.Programs.Differences(s.view.Hash(s.info.Programs.Files()))
}

func (s *snapshot) doubt(format string, args ...any) {
	s.directory.Doubts = append(s.directory.Doubts, fmt.Sprintf(format, args...))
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

// surround decides which programs and variables of this machine the pods get with their copy.
func (s *snapshot) surround(words []string) (err error) {
	if s.live != nil {
		s.info, s.view = s.resolveCommands(words)
	} else {
		s.info, s.view, err = s.findAuthorsPrograms()
	}
	s.experiment.Project.Copy = &manifest.Copy{Files: s.files, Dir: s.info.Directory, Env: s.info.Env, View: s.view}
	return err
}

// resolveCommands finds the programs that the user's shell would run.
func (s *snapshot) resolveCommands(words []string) (results.Project, hostview.View) {
	env := hostview.Environment(s.getenv)
	b := hostview.NewBuilder(hostview.Project{Dir: s.live.Dir, Has: s.has}, s.getenv("HOME"))
	b.ShowEnvironment(env)
	for _, word := range hostview.Words(words) {
		b.AddProgram(word, env)
	}
	for _, link := range s.linksThatLeave() {
		if !b.AddProgram(link, env) {
			b.Show(link)
		}
	}
	view := b.View()
	return results.Project{Directory: s.live.Dir, Env: env, Programs: view.Hash(b.Programs())}, view
}

// findAuthorsPrograms compares this machine's programs with those of an archive.
func (s *snapshot) findAuthorsPrograms() (info results.Project, view hostview.View, _ error) {
	err := s.stored(results.ProjectInfoFile, func(r io.Reader) error {
		return json.NewDecoder(io.LimitReader(r, manifest.MaxSize)).Decode(&info)
	})
	if err == nil && (!filepath.IsAbs(info.Directory) || filepath.Clean(info.Directory) != info.Directory) {
		err = errors.New("directory: want an absolute path")
	}
	if err != nil {
		return info, view, fmt.Errorf("read %s of the archive: %w", results.ProjectInfoFile, err)
	}
	info.Env = hostview.Environment(cli.Std{Env: info.Env}.Getenv)
	b := hostview.NewBuilder(hostview.Project{Dir: info.Directory, Has: s.has}, s.getenv("HOME"))
	search, advice := "/usr/local/bin:/usr/bin:/bin", "; --allow-host lets the pods see your own programs too"
	if s.trusted {
		search, advice = s.getenv("PATH"), ""
		b.ShowEnvironment(append(hostview.Environment(s.getenv), info.Env...))
		for _, file := range info.Programs.Files() {
			b.ShowProgram(file)
		}
		for _, f := range s.index {
			b.Show(f.Link)
		}
	}
	for i, entry := range info.Env {
		if strings.HasPrefix(entry, "PATH=") {
			info.Env[i] += ":" + search
		}
	}
	view = b.View()
	here := view.Hash(info.Programs.Files())
	if differences := info.Programs.Differences(here); len(differences) > 0 {
		s.doubt("the pods do not have the programs of the archive's author: %s%s", strings.Join(differences, ", "), advice)
	}
	info.Programs = here
	return info, view, nil
}

// checkUnchanged refuses to add runs to those of other files or programs.
func (s *snapshot) checkUnchanged(changed []string) error {
	before, err := s.directory.Project()
	if err != nil {
		return err
	}
	if changed = append(changed, before.Programs.Differences(s.info.Programs)...); len(changed) > 0 {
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
