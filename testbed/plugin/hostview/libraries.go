package hostview

import (
	"os"
	"path/filepath"
	"regexp"
)

// AddFiles adds a file or a directory that the project refers to, both to the View and to Record.Files.
// It reports whether the pods can read the path, through a mount or in the copy of the project.
func (b *Builder) AddFiles(name string) bool {
	resolved := b.record(name, b.files)
	inCopy := resolved != "" && b.copied(resolved)
	return b.mounts[resolved] || inCopy
}

// record calls Show for a path, and returns the result. If the resolved path has become a mount, record also puts that
// path into set, which is one of the sets for the Record. A path that the copy of the project has is no mount.
func (b *Builder) record(name string, set map[string]bool) string {
	resolved := b.Show(name)
	if b.mounts[resolved] {
		set[resolved] = true
	}
	return resolved
}

// editablePath matches a directory in a .pth file, and in the module that setuptools writes for an editable install.
var editablePath = regexp.MustCompile(`(?m)^(/.*)$|'(/[^'\n]+)'`)

// recordLibraries records the modules and libraries that belong to a directory of programs outside the system.
// These are the directory lib beside dir, and the sources of the Python packages that are installed there as editable.
func (b *Builder) recordLibraries(dir string, set map[string]bool) {
	if inSystem(dir) || !isProgramDirectory(dir) {
		return
	}
	libraries := b.record(filepath.Join(filepath.Dir(dir), "lib"), set)
	if libraries == "" {
		return
	}
	for _, pattern := range []string{"*.pth", "__editable__*.py"} {
		files, _ := filepath.Glob(filepath.Join(libraries, "python*/site-packages", pattern)) // an odd path has no matches
		for _, file := range files {
			text, _ := os.ReadFile(file) // after an error, Python cannot read the file either
			for _, match := range editablePath.FindAllStringSubmatch(string(text), -1) {
				source := match[1] + match[2] // only one of the two groups has matched
				b.record(source, set)
				b.record(source+".py", set) // a single module
			}
		}
	}
}

// recordVersions records the interpreters behind a directory of shims. A shim, as pyenv has them, is a program that
// chooses one of several installed versions of an interpreter.
func (b *Builder) recordVersions(dir string) {
	if filepath.Base(dir) == "shims" {
		b.AddFiles(filepath.Join(filepath.Dir(dir), "version"))
		b.AddFiles(filepath.Join(filepath.Dir(dir), "versions"))
	}
}
