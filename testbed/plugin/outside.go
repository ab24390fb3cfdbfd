package plugin

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
)

// Without a base image, local pods run the snapshot with programs of this machine, such as the user's python3.
// The snapshot does not contain those programs, but the results depend on them. So the first run of a results directory
// writes a hostview.Record, with the pods' environment variables and with the digests of those programs and files.
// Each later run and each replay gets the recorded variables, and reports the recorded files that differ.
//
// The methods fill two fields of the snapshot. s.view is the part of this machine that the pods can read, and s.info has
// the record. If the directory has runs already, s.resumes is true, and s.earlier has the record of those runs.
// s.source is the project's directory on this machine, and is nil for a project from an archive.

// addHostView decides which variables and files of this machine the pods get. It gives them to the experiment,
// together with the copy of the project.
func (s *snapshot) addHostView(checked manifest.Checked) (err error) {
	env := hostview.Environment(s.shell.Getenv)
	if s.resumes {
		env = s.recordedEnvironment(env)
	}
	if s.source != nil {
		s.resolveCommands(checked, env)
	} else {
		err = s.compareWithAuthor(env)
	}
	s.experiment.Project.Copy = &manifest.Copy{Files: s.copyDir, Dir: s.info.Directory, Env: s.info.Env, View: s.view}
	return err
}

// recordedEnvironment returns the variables of the directory's earlier runs, with their paths adapted if the project has
// moved. For a project on this machine, it warns if the variables of the user's shell differ.
func (s *snapshot) recordedEnvironment(shell []string) []string {
	if s.source == nil { // a project from an archive has not moved, and does not use the shell's variables
		return s.earlier.Env
	}
	recorded := hostview.Relocate(s.earlier.Env, s.earlier.Directory, s.source.Dir)
	if names := hostview.OtherVariables(recorded, shell); len(names) > 0 {
		s.warn("the pods get the variables of the earlier runs in %s, and your shell has another %s; "+
			"to use the variables of your shell, choose a new --out", s.directory.Path, abbreviate(names))
	}
	return recorded
}

// resolveCommands finds the programs that the user's shell would run, and the files that the project refers to.
// It sets s.view and s.info, and warns of what the pods or a replay will lack. It is for a project on this machine.
func (s *snapshot) resolveCommands(checked manifest.Checked, env []string) {
	b := hostview.NewBuilder(hostview.Project{Dir: s.source.Dir, Has: s.has}, s.shell.Getenv("HOME"))
	b.ShowEnvironment(env)
	b.AddCommands(checked.ProjectWords, env)
	var dangling []string // the links whose targets the pods cannot read
	for _, link := range s.linksThatLeave() {
		added := b.AddProgram(link, env) || b.AddFiles(link)
		if !added {
			dangling = append(dangling, link)
		}
	}
	s.view = b.View()
	s.info.Directory = s.source.Dir
	s.info.Record = s.observe(b.Paths(env))

	if private := s.info.Private(); len(private) > 0 {
		s.caution("the archive lacks these programs and files outside the snapshot, so a replay runs without them: %s; "+
			"move them into the project, or replay on this machine with --allow-host", abbreviate(private))
	}
	if hidden := append(dangling, b.Hidden()...); len(hidden) > 0 {
		s.warn("the pods cannot read %s, which the snapshot lacks; move the files into the project, and check spec.project and %s",
			abbreviate(hidden), ignoreFile)
	}
	// A variable that a container sets in its own env needs no warning.
	withheld := slices.DeleteFunc(b.Withheld(s.shell.Env), func(name string) bool { return slices.Contains(checked.ProjectVariables, name) })
	if len(withheld) > 0 {
		s.caution("the pods do not get these variables of your shell: %s; to set them, list them in env of the container",
			abbreviate(withheld))
	}
}

// compareWithAuthor sets s.view and s.info for a project from an archive. The pods get the variables of the archive.
// They see only the directories of the system, unless the user trusts the archive's author (s.trusted).
// compareWithAuthor warns of the author's programs and files that the pods lack, or have in another version.
func (s *snapshot) compareWithAuthor(env []string) error {
	author, err := s.readAuthorsRecord()
	if err != nil {
		return err
	}
	b := hostview.NewBuilder(hostview.Project{Dir: author.Directory, Has: s.has}, s.shell.Getenv("HOME"))
	extraPath := "/usr/local/bin:/usr/bin:/bin" // the pods search these directories after the author's PATH
	advice := "; --allow-host lets the pods see your own programs too"
	if s.trusted {
		extraPath = cli.Std{Env: env}.Getenv("PATH")
		advice = ""
		b.ShowRecord(author.Record)
		b.ShowEnvironment(env)
		// Show the targets of the snapshot's symbolic links. Show ignores a relative target, and the empty Link of other files.
		for _, f := range s.index {
			b.Show(f.Link)
		}
	}
	s.view = b.View()
	s.info.Directory = author.Directory
	s.info.Record = s.observe(author.Record)
	if differences := author.Differences(s.info.Record); len(differences) > 0 {
		s.directory.OtherPrograms = true
		s.caution("the pods do not have the programs and files of the archive's author: %s%s", strings.Join(differences, ", "), advice)
	}
	if differences := author.Searched.Differences(s.info.Searched); len(differences) > 0 {
		s.caution("the author's pods could also run programs from PATH that no command or script names: %s", abbreviate(differences))
	}
	// Later runs are compared with the directories that these pods search, in place of the author's directories.
	searched := b.Paths(nil).Searched
	s.info.Searched = s.observe(hostview.Record{Searched: searched}).Searched
	for i, entry := range s.info.Env {
		if strings.HasPrefix(entry, "PATH=") {
			s.info.Env[i] += ":" + extraPath
		}
	}
	if s.resumes { // env is from the earlier runs, so its PATH has the extra directories already
		s.info.Env = env
	}
	return nil
}

// readAuthorsRecord reads what the archive has recorded about the author's machine.
// Of the author's variables, it keeps only those that pods may inherit.
func (s *snapshot) readAuthorsRecord() (results.Project, error) {
	author, err := s.readProjectInfo()
	if err == nil && (!filepath.IsAbs(author.Directory) || filepath.Clean(author.Directory) != author.Directory) {
		err = errors.New(results.ProjectInfoFile + " of the archive: directory: want an absolute path")
	}
	author.Env = hostview.Environment(cli.Std{Env: author.Env}.Getenv)
	return author, err
}

// readProjectInfo reads results.ProjectInfoFile of the archive.
func (s *snapshot) readProjectInfo() (author results.Project, _ error) {
	err := s.readArchived(results.ProjectInfoFile, func(r io.Reader) error {
		text, err := io.ReadAll(io.LimitReader(r, manifest.MaxSize))
		return cmp.Or(err, json.Unmarshal(ownHome(s.shell, s.trusted).apply(text), &author))
	})
	if err != nil {
		return author, fmt.Errorf("read %s of the archive: %w", results.ProjectInfoFile, err)
	}
	return author, nil
}

// observe returns the current digests for the paths of a record. A recorded directory may contain the project or
// a results directory, which the digests leave out.
func (s *snapshot) observe(r hostview.Record) hostview.Record {
	return s.view.Observe(r, func(dir string) bool { return dir == s.info.Directory || results.IsDirectory(dir) })
}

// checkOutside notes in the record of a run what has changed outside the snapshot since the first run.
func (s *snapshot) checkOutside(run *results.Record) {
	now := s.observe(s.info.Record)
	noteChanges(run, s.info.Differences(now))
	// Searched has the user's own directories in PATH. The pods may never read them, so a change there is only noted, and is
	// no finding against the run.
	first := s.info.Searched
	if s.resumes {
		first = s.earlier.Searched
	}
	run.ChangedInPath = first.Differences(now.Searched)
}

// noteChanges adds a finding to the record of a run for each file of this machine that has changed.
func noteChanges(run *results.Record, changes []string) {
	for _, change := range changes {
		run.AddFinding(manifest.Image, "a program or a file of this machine has changed during the experiment: %s", change)
	}
}

// checkOutsideUnchanged refuses to resume if programs or files outside the snapshot have changed since the earlier runs.
func (s *snapshot) checkOutsideUnchanged() error {
	changed := append(s.earlier.Differences(s.info.Record), s.earlier.Additions(s.info.Record)...)
	if len(changed) == 0 {
		return nil
	}
	return cli.Hint(fmt.Errorf("files outside the snapshot have changed since the runs in %s: %s", s.directory.Path, abbreviate(changed)),
		"restore those files, or name another directory with --out")
}
