// Package hostview finds the programs of this machine that a project runs, and what a pod must see to run the same programs.
//
// The commands of a project also need programs outside its directory, such as ~/.pyenv/shims/python3.
// A local pod therefore gets a copy of the project's directory, made from
// a snapshot, and a read-only part of this machine: the View. The View has the directories of the system, such as /usr,
// and the installations of the user's own programs. It never has a whole home directory, which may hold secrets.
//
// A Builder collects the View. The Builder also lists the paths on which the results depend. With their digests, those
// paths form a Record. Later runs and replays are compared with the Record. ShowProgram and Show only make a path visible.
// The methods whose names begin with Add also list the path for the Record.
package hostview

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// View is the part of this machine that a pod can read. Each path leads to the same file as on this machine.
type View struct {
	Mounts []string          // directories and files; their paths have no symbolic links
	Links  map[string]string // the targets of the symbolic links that lead to the Mounts from outside, by the links' paths
}

// Project is the directory that a pod has as a copy.
type Project struct {
	Dir string                 // absolute, and without symbolic links
	Has func(name string) bool // whether the copy has a path below Dir
}

// Builder collects a View, and the programs in the View that commands name.
type Builder struct {
	project Project
	homes   []string          // home directories, which are never mounted as a whole; this user's comes first
	mounts  map[string]bool   // the candidates for View.Mounts
	links   map[string]string // the candidates for View.Links

	programs, files, searched map[string]bool // the paths for the fields of the Record with these names
	shellWords                map[string]bool // the words of the commands and of their shell scripts
	scripts                   map[string]bool // the files that addScript has visited
	variables                 map[string]bool // the variables that the commands and the scripts name
}

// systemDirs have what a distribution installs. They hold no user's files.
var systemDirs = []string{"/bin", "/etc", "/lib", "/lib32", "/lib64", "/nix/store", "/sbin", "/usr"}

func inSystem(name string) bool {
	return slices.ContainsFunc(systemDirs, func(dir string) bool { return Inside(name, dir) })
}

// NewBuilder returns a Builder that has the directories of the system. Its View never has the whole home directory.
func NewBuilder(project Project, home string) *Builder {
	b := &Builder{
		project: project, mounts: map[string]bool{}, links: map[string]string{}, programs: map[string]bool{},
		files: map[string]bool{}, searched: map[string]bool{}, scripts: map[string]bool{}, variables: map[string]bool{},
		shellWords: map[string]bool{},
	}
	b.hideHome(home)
	for _, dir := range systemDirs {
		b.Show(dir)
	}
	return b
}

// hideHome prevents later mounts of a home directory as a whole. Paths below the home directory can still be mounted.
func (b *Builder) hideHome(home string) {
	if resolved, err := filepath.EvalSymlinks(home); err == nil { // a user may have no home directory
		b.homes = append(b.homes, resolved)
	}
}

// Inside reports whether the clean, absolute path name is dir itself, or is below dir.
func Inside(name, dir string) bool {
	return strings.HasPrefix(name+"/", strings.TrimSuffix(dir, "/")+"/")
}

// copied reports whether the pod has a path from its copy of the project.
func (b *Builder) copied(name string) bool {
	relative, _ := filepath.Rel(b.project.Dir, name) // both are absolute
	return Inside(name, b.project.Dir) && (relative == "." || b.project.Has(relative))
}

// maxLinks is MAXSYMLINKS of Linux (path_resolution(7)).
const maxLinks = 40

// follow resolves an absolute path as the kernel does. It also returns the symbolic links on the way, with their targets.
func follow(name string) (resolved string, links map[string]string, _ error) {
	resolved, links = "/", map[string]string{}
	for rest, followed := name, 0; rest != ""; {
		var part string
		part, rest, _ = strings.Cut(rest, "/")
		next := filepath.Join(resolved, part)
		info, err := os.Lstat(next)
		if err != nil {
			return "", nil, err
		}
		if info.Mode()&fs.ModeSymlink == 0 {
			resolved = next
			continue
		}
		target, err := os.Readlink(next)
		followed++
		if err != nil || followed > maxLinks {
			return "", nil, errors.Join(err, errors.New("too many symbolic links"))
		}
		if filepath.IsAbs(target) {
			resolved = "/"
		}
		links[next] = target
		rest = target + "/" + rest
	}
	return resolved, links, nil
}

// Show adds a file or a directory to the View, unless mount refuses it, and adds the symbolic links that lead to it.
// Show returns the path without links, or "" if there is no such file.
func (b *Builder) Show(name string) (resolved string) {
	resolved, links, err := follow(name)
	if err != nil || !filepath.IsAbs(name) {
		return ""
	}
	maps.Copy(b.links, links)
	b.mount(resolved)
	return resolved
}

// mount adds a path without symbolic links to the mounts, and reports whether it has done so. It refuses
//   - the root, and the temporary directories that all users share,
//   - a home directory, a directory above it, and its .local, because they hold much more than programs,
//   - the kernel's file systems, and
//   - a path that the copy of the project has.
func (b *Builder) mount(name string) bool {
	shared := slices.Contains([]string{"/", "/tmp", "/var/tmp"}, name)
	private := slices.ContainsFunc(b.homes, func(home string) bool { return Inside(home, name) || name == home+"/.local" })
	special := Inside(name, "/proc") || Inside(name, "/dev") || Inside(name, "/sys")
	if shared || special || private || b.copied(name) {
		return false
	}
	b.mounts[name] = true
	return true
}

// showInstallation adds a directory of programs, and what its programs are likely to need. That is the prefix of the
// installation, such as ~/.pyenv for ~/.pyenv/shims. If mount refuses the prefix, as for ~/.local/bin, showInstallation
// adds only the directory lib of the prefix.
func (b *Builder) showInstallation(dir string) {
	prefix := filepath.Dir(dir)
	if isProgramDirectory(dir) {
		mounted := b.mount(prefix)
		if !mounted {
			b.Show(filepath.Join(prefix, "lib"))
		}
	}
	b.mount(dir)
}

func isProgramDirectory(dir string) bool {
	return slices.Contains([]string{"bin", "sbin", "shims"}, filepath.Base(dir))
}

// installationsOf returns the directory that has the file of a program. If symbolic links lead to that file, it also
// returns each directory of programs that has such a link. The interpreter of a virtual environment is such a link,
// and the interpreter finds its modules beside the link.
func installationsOf(program string) (dirs []string) {
	resolved, links, err := follow(program)
	if err != nil || !filepath.IsAbs(program) {
		return nil
	}
	for link := range links {
		if dir := filepath.Dir(link); isProgramDirectory(dir) {
			dirs = append(dirs, dir)
		}
	}
	return append(dirs, filepath.Dir(resolved))
}

// ShowProgram adds a program with its installations, and returns what Show returns.
func (b *Builder) ShowProgram(name string) string {
	for _, dir := range installationsOf(name) {
		b.showInstallation(dir)
	}
	return b.Show(name)
}

// ShowRecord adds the paths in another user's Record, as far as this machine has them.
// The View never gets that user's whole home directory.
func (b *Builder) ShowRecord(r Record) {
	b.hideHome(cli.Std{Env: r.Env}.Getenv("HOME"))
	b.ShowEnvironment(r.Env)
	for _, file := range r.Programs.Files() {
		b.ShowProgram(file)
	}
	for _, file := range r.Files.Files() {
		b.AddFiles(file)
	}
}

// ShowEnvironment adds /opt, the directories that the variables of Environment name, and the programs in PATH.
// Outside the system, it also lists paths for the Record. The directories of PYTHONPATH and LD_LIBRARY_PATH go into
// Record.Files. The directories of PATH and the libraries of installations go into Record.Searched.
func (b *Builder) ShowEnvironment(env []string) {
	b.Show("/opt")
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		for _, dir := range filepath.SplitList(value) {
			dir = b.Show(dir)
			switch {
			case dir == "" || name == "HOME": // the value is no existing path, or is no installation
			case name == "PATH":
				b.showSearchDirectory(dir)
			case inSystem(dir): // the directories of the system are not recorded
			case name == "PYTHONPATH" || name == "LD_LIBRARY_PATH":
				b.AddFiles(dir)
			default: // the prefix of an installation, such as VIRTUAL_ENV or JAVA_HOME
				b.recordLibraries(filepath.Join(dir, "bin"), b.searched)
			}
		}
	}
}

// showSearchDirectory adds a directory of PATH, and the programs to which its symbolic links lead.
// If such a link dangled in a pod, the pod would run the program from the next directory of PATH.
func (b *Builder) showSearchDirectory(dir string) {
	b.showInstallation(dir)
	if !inSystem(dir) {
		b.record(dir, b.searched)
		b.recordLibraries(dir, b.searched)
	}
	// These directories have thousands of links, whose targets are in the directories of the system.
	if slices.Contains([]string{"/bin", "/sbin", "/usr/bin", "/usr/sbin"}, dir) {
		return
	}
	entries, _ := os.ReadDir(dir) // after an error, the shell cannot search the directory either
	for _, entry := range entries {
		if entry.Type()&fs.ModeSymlink != 0 {
			b.ShowProgram(filepath.Join(dir, entry.Name()))
		}
	}
}

// View returns what has been added. It leaves out each mount and each link that another mount, or the copy of the
// project, provides already.
func (b *Builder) View() View {
	v := View{Links: map[string]string{}}
	covered := func(name string) bool {
		if b.copied(name) {
			return true
		}
		return slices.ContainsFunc(v.Mounts, func(dir string) bool {
			// The copy hides what a mount above the project has in the project's directory.
			hiddenByCopy := Inside(name, b.project.Dir) != Inside(dir, b.project.Dir)
			return Inside(name, dir) && !hiddenByCopy
		})
	}
	// In sorted order, a directory comes before the paths that it covers.
	for _, name := range slices.Sorted(maps.Keys(b.mounts)) {
		if !covered(name) {
			v.Mounts = append(v.Mounts, name)
		}
	}
	for name, target := range b.links {
		if !covered(name) {
			v.Links[name] = target
		}
	}
	return v
}

// Has reports whether a path without symbolic links is in the View.
func (v View) Has(name string) bool {
	return slices.ContainsFunc(v.Mounts, func(dir string) bool { return Inside(name, dir) })
}
