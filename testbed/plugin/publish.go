package plugin

import (
	"archive/tar"
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/project"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// The pods and the results directory have the whole project. The archive has only what its author would publish.

// versionControl has the names of the directories of version control systems.
var versionControl = []string{".git", ".hg", ".svn", ".bzr", ".jj", ".pijul", ".sl", "_darcs", "CVS", "RCS", "SCCS", "_FOSSIL_"}

// contents says what an archive has of the project, and why it has not been written.
type contents struct {
	Packed    []string `json:"packed"`    // the files of the project, and those that the programs have written
	LeftOut   []string `json:"leftOut"`   // files and directories, each with the reason
	Undecided []string `json:"undecided"` // the likely secrets that prevent the archive
}

// publisher packs one archive.
type publisher struct {
	experiment *manifest.Experiment
	directory  *results.Directory
	checked    manifest.Checked
	snapshot   *snapshot // nil without a project
	approved   []string  // the values of --publish
	shell      cli.Std
	replay     bool // the experiment and its project come from an archive, and so are public already

	source    *project.Source // the author's directory with its current exclusions, if it is known
	ignored   map[string]bool // by git
	unwanted  map[string]bool // the paths of the snapshot, and the written files, that source excludes
	named     []string        // the paths that the experiment names
	recorded  results.Project
	homes     renaming
	variables []renaming        // of the login
	logins    []string          // those that the sources do not have anyway
	leftOut   map[string]string // the reason for each path whose directory is not left out
	omitted   fingerprints      // of the files of the snapshot that are left out
	written   map[string]bool   // the outputs in Packed, which each pod and run may repeat
	quotes    quotes            // from those files
	lines     map[string]string // the omitted file for each of their longer lines
	spool     *os.File          // the edited snapshot, whose size must be known before it is packed
	contents
}

var errUndecided = errors.New("likely secrets")

// write packs the archive, and returns its path. If it finds likely secrets, it returns "", and p.Undecided names them.
func (p *publisher) write(ctx context.Context, reports []string) (string, error) {
	p.leftOut, p.written, p.quotes, p.lines = map[string]string{}, map[string]bool{}, quotes{}, map[string]string{}
	if p.snapshot != nil {
		reports = append(reports, manifest.ProjectFile, results.ProjectInfoFile)
	}
	file, err := p.directory.WriteArchive(p.experiment, reports, func(names []string) (project.Edit, error) {
		return p.edit, p.readRules(ctx, names)
	}, func() error {
		if len(p.Undecided) > 0 {
			return errUndecided
		}
		return nil
	})
	if p.spool != nil {
		err = errors.Join(err, p.spool.Close(), os.Remove(p.spool.Name()))
	}
	for _, name := range slices.Sorted(maps.Keys(p.leftOut)) {
		p.LeftOut = append(p.LeftOut, name+" ("+p.leftOut[name]+")")
	}
	if errors.Is(err, errUndecided) {
		return "", nil
	}
	return file, err
}

// readRules reads the current exclusions and the author's names, and looks for secrets in the experiment's objects.
// names are the files of the results directory that are about to be packed.
func (p *publisher) readRules(ctx context.Context, names []string) (err error) {
	for _, name := range p.checked.Secrets {
		if !p.replay {
			p.suspect(name, "a secret in the experiment")
		}
	}
	p.named = slices.Clone(p.experiment.Project.Include)
	for _, word := range hostview.Words(p.checked.Words) {
		p.named = append(p.named, path.Clean(strings.TrimPrefix(word, manifest.ProjectDir+"/")))
	}
	var paths []string
	if p.snapshot != nil {
		if p.recorded, err = p.directory.Project(); err != nil {
			return err
		}
		if p.source, err = p.snapshot.currentSource(); err != nil {
			return err
		}
		paths = slices.Collect(maps.Keys(p.snapshot.index))
	}
	p.readNames()
	if p.source == nil {
		return nil
	}
	p.unwanted = map[string]bool{}
	for _, name := range paths {
		p.unwanted[name] = p.source.Skip(name)
	}
	for _, name := range paths { // a skipped directory stays for the sake of an exception below it
		for dir := path.Dir(name); !p.unwanted[name] && p.unwanted[dir]; dir = path.Dir(dir) {
			p.unwanted[dir] = false
		}
	}
	patterns, err := readIgnoreFile(filepath.Join(p.source.Dir, ignoreFile))
	if err != nil {
		return err
	}
	for _, name := range names {
		if written, ok := writtenPath(name); ok {
			p.unwanted[name], _ = patterns.MatchesOrParentMatches(written) // readIgnoreFile has compiled the patterns
			paths = append(paths, written)
		}
	}
	p.ignored, err = project.GitIgnored(ctx, p.source.Dir, paths)
	return err
}

// readNames finds the login and the home directories, both of this command and of the directory's first run.
func (p *publisher) readNames() {
	var homes []string
	dir, _ := os.Getwd() // the recorded paths matter more
	for _, shell := range []cli.Std{p.shell, {Env: p.recorded.Env}} {
		home := filepath.Clean(shell.Getenv("HOME"))
		resolved, _ := resolvePath(home) // a user may have no home directory
		paths := slices.Concat([]string{dir, p.recorded.Directory}, filepath.SplitList(shell.Getenv("PATH")), p.recorded.Private())
		homes = append(homes, home, resolved)
		for _, login := range []string{shell.Getenv("USER"), shell.Getenv("LOGNAME")} {
			if login != "" && login != "root" && login != anonymousLogin {
				homes = append(homes, directoriesOf(login, paths)...)
				p.logins = append(p.logins, login)
			}
		}
	}
	p.variables = hideVariables(p.logins)
	p.homes = hideHomes(homes)
}

// writtenPath returns the path that a file of the results had in the working directory of a container.
func writtenPath(name string) (string, bool) {
	_, rest, _ := strings.Cut(name, "/outputs/"+sidecar.WrittenDir+"/")
	_, written, ok := strings.Cut(rest, "/") // without the container's name
	return written, ok
}

func (p *publisher) isApproved(name string) bool {
	return slices.ContainsFunc(p.approved, func(part string) bool { return hostview.Inside(name, path.Clean(part)) })
}

func (p *publisher) isNamed(name string) bool {
	return slices.ContainsFunc(p.named, func(named string) bool { return hostview.Inside(named, name) })
}

// isWanted reports whether the experiment names a path at or below a hidden one: the path itself, a file in it, or
// a directory above it that is not above the hidden path.
func (p *publisher) isWanted(name, hidden string) bool {
	return p.isNamed(name) || slices.ContainsFunc(p.named, func(named string) bool {
		matches, _ := path.Match(named, name) // a word of a command need not be a pattern
		return hostview.Inside(named, hidden) && (matches || hostview.Inside(name, named))
	})
}

// excludes reports whether the archive leaves out a path of the project, and notes the reason.
func (p *publisher) excludes(name string) bool {
	if p.unwanted[name] {
		if !p.unwanted[path.Dir(name)] {
			p.leftOut[name] = ignoreFile
		}
		return true
	}
	if p.snapshot != nil && slices.Contains(p.snapshot.outdated, name) && !p.isApproved(name) {
		p.leftOut[name] = "changed since the runs"
		return true
	}
	return p.excludesByName(name, p.ignored)
}

// excludesByName applies the rules that hold both for the project and for the outputs.
func (p *publisher) excludesByName(name string, ignored map[string]bool) bool {
	leadsToApproved := slices.ContainsFunc(p.approved, func(part string) bool { return hostview.Inside(path.Clean(part), name) })
	elements := strings.Split(name, "/")
	hidden := "" // the innermost hidden path so far
	for i, element := range elements {
		above, reason := strings.Join(elements[:i+1], "/"), ""
		if strings.HasPrefix(element, ".") {
			hidden = above
		}
		switch {
		case slices.Contains(versionControl, element) || p.isBareRepository(above):
			reason = "version control"
		case leadsToApproved || p.isApproved(name):
		case ignored[above]:
			reason = "git ignores it"
		case hidden != "" && !p.isWanted(above, hidden):
			reason = "hidden"
		case element == "__pycache__":
			reason = "generated"
		}
		if reason != "" {
			p.leftOut[above] = reason
			return true
		}
	}
	return false
}

// isBareRepository reports whether a directory of the project has the layout of gitrepository-layout(5).
func (p *publisher) isBareRepository(dir string) bool {
	return p.snapshot != nil && p.snapshot.has(dir+"/HEAD") && p.snapshot.has(dir+"/objects") && p.snapshot.has(dir+"/refs")
}

// suspect notes something that the author must decide on, unless --publish has decided.
func (p *publisher) suspect(name, what string) {
	if entry := name + " (" + what + ")"; !p.isApproved(name) && !slices.Contains(p.Undecided, entry) {
		p.Undecided = append(p.Undecided, entry)
	}
}

// edit is the project.Edit for the files of the results directory.
func (p *publisher) edit(h *tar.Header, content io.Reader) (io.Reader, error) {
	isOfPod := strings.Contains(h.Name, "/pods/")
	switch {
	case h.Name == manifest.ProjectFile:
		return p.editSnapshot(h, content)
	case h.Name == results.ProjectInfoFile:
		return p.editRecord(h)
	case isOfPod && isProgramsOutput(h.Name):
		return p.editOutput(h, content)
	case isOfPod && strings.HasSuffix(h.Name, ".log"):
		return p.examineWithLogin(h, content)
	case isOfPod:
		return p.examine(h, content, func([]byte) {})
	case p.experiment.Files[h.Name] != nil && !p.replay:
		return p.examine(h, content, p.notePublicLogins)
	}
	return p.homes.edit(h, content)
}

// examine takes the home directory out of a file, and searches the result for secrets while it is read.
// It also passes the parts of a text to searchText.
func (p *publisher) examine(h *tar.Header, content io.Reader, searchText func(part []byte)) (io.Reader, error) {
	content, err := p.homes.edit(h, content)
	if h.Typeflag == tar.TypeDir || h.Typeflag == tar.TypeSymlink {
		return content, err
	}
	name := h.Name // the header gets its name in the archive before the content is read
	if held, ok := content.(*bytes.Reader); ok && !project.IsLibrary(name) {
		p.examineMembers(name, held)
	}
	return &searchingReader{content: content, search: func(part []byte, first bool) {
		if (first || isText(part)) && project.LooksSecret(name, part) {
			p.suspect(name, "looks like a secret")
		}
		if p.homes.finds(part) {
			p.suspect(name, "has your home directory")
		}
		if isText(part) {
			searchText(part)
		}
	}}, err
}

// examineMembers searches a file that is an archive itself, such as a backup of the project. It leaves the file unread.
func (p *publisher) examineMembers(name string, content *bytes.Reader) {
	for member, head := range project.Members(content, content.Size()) {
		if !isText(head) {
			head = nil // only its name tells
		}
		if p.isPrivateMember(member) || project.LooksSecret(member, head) {
			p.suspect(name, "contains "+member)
			return
		}
	}
}

// isPrivateMember reports whether a path in a nested archive is one that the archive leaves out.
func (p *publisher) isPrivateMember(member string) bool {
	_, belowTop, _ := strings.Cut(member, "/")
	isOmitted := func(name string) bool { return p.ignored[name] || p.unwanted[name] }
	isHidden := strings.HasPrefix(member, ".") && p.snapshot != nil && p.snapshot.has(member)
	inHistory := slices.ContainsFunc(strings.Split(member, "/"), func(e string) bool { return slices.Contains(versionControl, e) })
	return isOmitted(member) || isOmitted(belowTop) || isHidden || inHistory
}

// notePublicLogins ends the search for a login that is a word of the author's own sources, which are packed before the runs.
func (p *publisher) notePublicLogins(source []byte) {
	p.logins = slices.DeleteFunc(p.logins, func(login string) bool {
		return renaming{from: []string{login}}.finds(source)
	})
}

// examineWithLogin is examine for what a program has written. Only the author knows whether a word there is the login or a result.
func (p *publisher) examineWithLogin(h *tar.Header, content io.Reader) (io.Reader, error) {
	content, err := renameInText(h, content, p.variables...)
	if err != nil {
		return nil, err
	}
	name := h.Name
	search := func(text []byte) {
		for _, login := range p.logins {
			if (renaming{from: []string{login}, inNames: true}).finds(text) {
				p.suspect("Login/"+login, "your login is in "+name)
			}
		}
	}
	if _, output, found := strings.Cut(name, "/outputs/"); found {
		search([]byte(strings.TrimPrefix(output, sidecar.WrittenDir)))
	}
	content, err = p.examine(h, content, search)
	return &searchingReader{content: content, search: func(part []byte, _ bool) {
		for file := range p.quotes.in(part) {
			p.suspectText(file, name)
		}
	}}, err
}

func (p *publisher) suspectText(omitted, output string) {
	p.suspect("Text/"+omitted, "text of this omitted file is in "+output)
}

// editSnapshot returns the snapshot without the files that the archive leaves out.
func (p *publisher) editSnapshot(h *tar.Header, snapshot io.Reader) (io.Reader, error) {
	f, err := os.CreateTemp("", "planet-archive-")
	if err != nil {
		return nil, err
	}
	p.spool = f
	err = project.Rewrite(f, snapshot, p.experiment.Project.MaxSize, func(h *tar.Header, content io.Reader) (io.Reader, error) {
		if !p.replay && p.excludes(h.Name) {
			return nil, p.noteOmitted(h, content)
		}
		buffered := bufio.NewReader(content)
		if content = buffered; !p.replay && !p.isApproved(h.Name) && results.BeginsArchive(buffered) {
			p.leftOut[h.Name] = "an earlier archive" // it has the files that were not excluded then
			return nil, nil
		}
		if h.Typeflag != tar.TypeDir {
			p.Packed = append(p.Packed, h.Name)
		}
		if p.replay {
			return p.homes.edit(h, content)
		}
		return p.examine(h, content, p.notePublicLogins)
	})
	if err == nil {
		h.Size, err = f.Seek(0, io.SeekCurrent)
	}
	if err != nil {
		return nil, err
	}
	return io.NewSectionReader(f, 0, h.Size), nil
}

// editRecord returns the record of the project without the login, and with what a replay must know of the missing files.
// It names only the files whose names the archive has anyway.
func (p *publisher) editRecord(h *tar.Header) (io.Reader, error) {
	record := p.recorded
	record.Env = slices.Clone(record.Env)
	for i, entry := range record.Env {
		if name, _, _ := strings.Cut(entry, "="); slices.Contains(loginVariables, name) {
			record.Env[i] = name + "=" + anonymousLogin
		}
	}
	for _, name := range slices.Sorted(maps.Keys(p.leftOut)) {
		inVariable := slices.ContainsFunc(record.Env, func(entry string) bool { return strings.Contains(entry, record.Directory+"/"+name+"/") })
		record.LeftOut++
		if p.isNamed(name) || inVariable {
			record.Needed = append(record.Needed, name)
		}
	}
	text, err := json.MarshalIndent(record, "", "  ")
	if err != nil {
		return nil, err
	}
	return p.homes.edit(h, bytes.NewReader(append(text, '\n')))
}

// searchingReader passes its content to search in large parts, which overlap so that no secret is split.
type searchingReader struct {
	content io.Reader
	search  func(part []byte, first bool)
	part    []byte
	begun   bool
}

func (r *searchingReader) Read(b []byte) (int, error) {
	const partSize, overlap = 4 << 20, 4096
	n, err := r.content.Read(b)
	r.part = append(r.part, b[:n]...)
	if len(r.part) >= partSize || err != nil {
		r.search(r.part, !r.begun)
		r.part, r.begun = slices.Delete(r.part, 0, max(0, len(r.part)-overlap)), true
	}
	return n, err
}

// print writes the lines of the summary that say what the archive has.
func (c contents) print(w io.Writer, written bool) {
	if len(c.Undecided) > 0 {
		fmt.Fprintf(w, "warning: no archive was written, because of %s; the results are kept. List a file in .gitignore or %s, "+
			"edit an output, or approve it with --publish NAME, and repeat the command\n", cli.Plain(abbreviate(c.Undecided)), ignoreFile)
		return
	}
	if len(c.Packed) > 0 {
		fmt.Fprintf(w, "packed:  the experiment, its results, and %s\n", cli.Plain(abbreviate(c.Packed)))
	} else if written {
		fmt.Fprintln(w, "packed:  the experiment and its results")
	}
	if len(c.LeftOut) > 0 {
		fmt.Fprintf(w, "omitted: %s; if a replay needs one, add --publish PATH. --json lists all files\n", cli.Plain(abbreviate(c.LeftOut)))
	}
}
