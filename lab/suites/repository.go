package main

import (
	"bytes"
	"errors"
	"fmt"
	"go/parser"
	"go/token"
	"io/fs"
	"os/exec"
	"path"
	"strconv"
	"strings"
)

// Every module of the repository has this prefix and then its directory as its path.
const importPrefix = "github.com/planetmesh/planetmesh/"

// packages has the imports of each directory with Go files, for all platforms, build tags and modules.
type packages map[string]*imports

// imports are directories of this repository.
type imports struct{ code, tests []string }

func readPackages(tree fs.FS) (packages, error) {
	all := make(packages)
	err := fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (name == ".git" || name == "bin" || entry.Name() == "testdata"):
			return fs.SkipDir
		case path.Ext(name) != ".go":
			return nil
		}
		source, err := fs.ReadFile(tree, name)
		if err != nil {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.ImportsOnly)
		if err != nil {
			return err
		}
		dir := path.Dir(name)
		if all[dir] == nil {
			all[dir] = new(imports)
		}
		list := &all[dir].code
		if isTestFile(name) {
			list = &all[dir].tests
		}
		for _, spec := range file.Imports {
			imported, _ := strconv.Unquote(spec.Path.Value) // the parser has accepted the literal
			if imported, ours := strings.CutPrefix(imported, importPrefix); ours && !onlyForTypes(dir, imported) {
				*list = append(*list, imported)
			}
		}
		return nil
	})
	return all, err
}

// onlyForTypes reports whether an import leads to no code that runs. Package meshlab starts bin/meshd, and decodes its
// status into the types of the library. A suite that tests the mesh is about meshd.
func onlyForTypes(importer, imported string) bool {
	return importer == "lab/meshlab" && imported == "overlay/core"
}

func isTestFile(name string) bool {
	return strings.HasSuffix(name, "_test.go") || strings.Contains(name, "/testdata/")
}

// owner returns the nearest package above a file, which may embed or read that file. The result is "" if there is none.
func (all packages) owner(file string) string {
	for dir := path.Dir(file); dir != "."; dir = path.Dir(dir) {
		if all[dir] != nil {
			return dir
		}
	}
	return ""
}

// importedBy returns the packages that the roots and their tests import, directly or not.
func (all packages) importedBy(isRoot func(dir string) bool) map[string]bool {
	seen := make(map[string]bool)
	var visit func(dirs []string)
	visit = func(dirs []string) {
		for _, dir := range dirs {
			if !seen[dir] && all[dir] != nil {
				seen[dir] = true
				visit(all[dir].code)
			}
		}
	}
	for dir, p := range all {
		if isRoot(dir) {
			visit(p.code)
			visit(p.tests)
		}
	}
	return seen
}

// git runs git in the current directory, and returns its output without the last newline.
func git(args ...string) (string, error) {
	out, err := exec.Command("git", args...).Output()
	if failure, failed := errors.AsType[*exec.ExitError](err); failed {
		return "", fmt.Errorf("git %s: %w: %s", args[0], err, bytes.TrimSpace(failure.Stderr))
	}
	return strings.TrimSuffix(string(out), "\n"), err
}

// gitFiles runs a command of git that lists files with the option -z.
func gitFiles(args ...string) ([]string, error) {
	out, err := git(args...)
	return strings.FieldsFunc(out, func(r rune) bool { return r == 0 }), err
}

func resolveCommit(name string) (string, error) {
	return git("rev-parse", "--verify", "--quiet", "--end-of-options", name+"^{commit}")
}

func untrackedFiles() ([]string, error) {
	return gitFiles("ls-files", "-z", "--others", "--exclude-standard")
}

// filesChangedSince returns the files in which the working tree differs from a commit. A moved file counts at both places.
func filesChangedSince(commit string) ([]string, error) {
	changed, err := gitFiles("diff", "-z", "--name-only", "--no-renames", commit, "--")
	if err != nil {
		return nil, err
	}
	untracked, err := untrackedFiles()
	return append(changed, untracked...), err
}
