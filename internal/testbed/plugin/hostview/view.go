// Package hostview finds the programs of this machine that a project runs, and what a pod must see to run the same programs.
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
	Links  map[string]string // the symbolic links outside the Mounts that lead to them, with their targets
}

// Project is the directory that a pod has as a copy.
type Project struct {
	Dir string                 // absolute, and without symbolic links
	Has func(name string) bool // whether the copy has a path below Dir
}

// Builder collects a View, and the programs in the View that commands name.
type Builder struct {
	project Project
	homes   []string
	mounts  map[string]bool
	links   map[string]string

	programs, files, searched map[string]bool // the paths of the Record
	shellWords                map[string]bool // of the commands and of their shell scripts
	scripts                   map[string]bool // that have been read
	variables                 map[string]bool // that the commands and the scripts name
}

// systemDirs have what a distribution installs. They hold no user's files.
var systemDirs = []string{"/bin", "/etc", "/lib", "/lib32", "/lib64", "/nix/store", "/sbin", "/usr"}

func inSystem(name string) bool {
	return slices.ContainsFunc(systemDirs, func(dir string) bool { return Inside(name, dir) })
}

// NewBuilder begins with the directories of the system. No View has the whole home directory.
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

func (b *Builder) hideHome(home string) {
	if resolved, err := filepath.EvalSymlinks(home); err == nil { // a user may have none
		b.homes = append(b.homes, resolved)
	}
}

// Inside reports whether a clean, absolute path is a directory, or is below that directory.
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

// follow resolves an absolute path as the kernel does, and returns the symbolic links on its way too.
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
		if followed++; err != nil || followed > maxLinks {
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

// Show adds a file or a directory, and the links that lead to it. It returns the path without links, or "" if there is no such file.
func (b *Builder) Show(name string) (resolved string) {
	resolved, links, err := follow(name)
	if err != nil || !filepath.IsAbs(name) {
		return ""
	}
	maps.Copy(b.links, links)
	b.mount(resolved)
	return resolved
}

// mount reports whether the View can have a path as a whole.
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

// showInstallation adds a directory of programs, and what its programs are likely to need: the prefix of the installation,
// such as ~/.pyenv for ~/.pyenv/shims, or else the directory lib beside it.
func (b *Builder) showInstallation(dir string) {
	prefix := filepath.Dir(dir)
	if isProgramDirectory(dir) && !b.mount(prefix) {
		b.Show(filepath.Join(prefix, "lib"))
	}
	b.mount(dir)
}

func isProgramDirectory(dir string) bool {
	return slices.Contains([]string{"bin", "sbin", "shims"}, filepath.Base(dir))
}

// installationsOf returns the directory of a program, and the directories of programs that have a link on the path to the program.
// The interpreter of a virtual environment is such a link, and the interpreter finds its modules beside the link.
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

// ShowRecord adds what another user's pods had, as far as this machine has it. No View has that user's whole home directory.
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
func (b *Builder) ShowEnvironment(env []string) {
	b.Show("/opt")
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		for _, dir := range filepath.SplitList(value) {
			switch dir = b.Show(dir); {
			case dir == "" || name == "HOME":
			case name == "PATH":
				b.showSearchDirectory(dir)
			case inSystem(dir):
			case name == "PYTHONPATH" || name == "LD_LIBRARY_PATH":
				b.AddFiles(dir)
			default: // the prefix of an installation
				b.recordLibraries(filepath.Join(dir, "bin"), b.searched)
			}
		}
	}
}

// showSearchDirectory follows the links in a directory of PATH. If one dangled, a pod would go on to the next directory.
func (b *Builder) showSearchDirectory(dir string) {
	b.showInstallation(dir)
	if !inSystem(dir) {
		b.record(dir, b.searched)
		b.recordLibraries(dir, b.searched)
	}
	if slices.Contains([]string{"/bin", "/sbin", "/usr/bin", "/usr/sbin"}, dir) { // their thousands of links stay in the system
		return
	}
	entries, _ := os.ReadDir(dir) // the shell cannot search it either
	for _, entry := range entries {
		if entry.Type()&fs.ModeSymlink != 0 {
			b.ShowProgram(filepath.Join(dir, entry.Name()))
		}
	}
}

// View returns what has been added. The copy of the project hides the mounts above it.
func (b *Builder) View() View {
	v := View{Links: map[string]string{}}
	covered := func(name string) bool {
		return b.copied(name) || slices.ContainsFunc(v.Mounts, func(dir string) bool {
			return Inside(name, dir) && Inside(name, b.project.Dir) == Inside(dir, b.project.Dir)
		})
	}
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
