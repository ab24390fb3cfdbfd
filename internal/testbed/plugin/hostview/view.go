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
	project  Project
	home     string
	mounts   map[string]bool
	links    map[string]string
	programs map[string]bool
}

// systemDirs have what a distribution installs. They hold no user's files.
var systemDirs = []string{"/bin", "/etc", "/lib", "/lib32", "/lib64", "/nix/store", "/sbin", "/usr"}

// NewBuilder begins with the directories of the system. No View has the whole home directory.
func NewBuilder(project Project, home string) *Builder {
	b := &Builder{project: project, mounts: map[string]bool{}, links: map[string]string{}, programs: map[string]bool{}}
	b.home, _ = filepath.EvalSymlinks(home) // a user may have none
	for _, dir := range systemDirs {
		b.Show(dir)
	}
	return b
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
	shared := slices.Contains([]string{"/", "/tmp", "/var/tmp", b.home + "/.local"}, name)
	special := Inside(name, "/proc") || Inside(name, "/dev") || Inside(name, "/sys")
	if shared || special || Inside(b.home, name) || b.copied(name) {
		return false
	}
	b.mounts[name] = true
	return true
}

// showInstallation adds a directory of programs, and what its programs are likely to need: the prefix of the installation,
// such as ~/.pyenv for ~/.pyenv/shims, or else the directory lib beside it.
func (b *Builder) showInstallation(dir string) {
	prefix := filepath.Dir(dir)
	if slices.Contains([]string{"bin", "sbin", "shims"}, filepath.Base(dir)) && !b.mount(prefix) {
		b.Show(filepath.Join(prefix, "lib"))
	}
	b.mount(dir)
}

// ShowProgram adds a program with its installation, and returns what Show returns.
func (b *Builder) ShowProgram(name string) string {
	resolved := b.Show(name)
	if resolved != "" {
		b.showInstallation(filepath.Dir(resolved))
	}
	return resolved
}

// ShowEnvironment adds /opt, the directories that the variables of Environment name, and the programs in PATH.
func (b *Builder) ShowEnvironment(env []string) {
	b.Show("/opt")
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		for _, dir := range filepath.SplitList(value) {
			if dir = b.Show(dir); dir != "" && name == "PATH" {
				b.showSearchDirectory(dir)
			}
		}
	}
}

// showSearchDirectory follows the links in a directory of PATH. If one dangled, a pod would go on to the next directory.
func (b *Builder) showSearchDirectory(dir string) {
	b.showInstallation(dir)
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
