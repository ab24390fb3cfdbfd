package hostview

import (
	"os"
	"path/filepath"
	"regexp"
)

// AddFiles adds a file or a directory that the project refers to, and records it. AddFiles reports whether the pods can read the path.
func (b *Builder) AddFiles(name string) bool {
	resolved := b.record(name, b.files)
	return b.mounts[resolved] || resolved != "" && b.copied(resolved)
}

// record shows a path, and notes the path in a set unless the copy has it. record returns what Show returns.
func (b *Builder) record(name string, set map[string]bool) string {
	resolved := b.Show(name)
	if b.mounts[resolved] {
		set[resolved] = true
	}
	return resolved
}

// editablePath matches a directory in a .pth file, and in the module that setuptools writes for an editable install.
var editablePath = regexp.MustCompile(`(?m)^(/.*)$|'(/[^'\n]+)'`)

// recordLibraries records the modules and libraries of the installation that has a directory of programs.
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
			text, _ := os.ReadFile(file) // Python cannot read the file either
			for _, match := range editablePath.FindAllStringSubmatch(string(text), -1) {
				b.record(match[1]+match[2], set)
				b.record(match[1]+match[2]+".py", set) // a single module
			}
		}
	}
}

// recordVersions records the interpreters between which the programs in a directory of shims choose, as those of pyenv do.
func (b *Builder) recordVersions(dir string) {
	if filepath.Base(dir) == "shims" {
		b.AddFiles(filepath.Join(filepath.Dir(dir), "version"))
		b.AddFiles(filepath.Join(filepath.Dir(dir), "versions"))
	}
}
