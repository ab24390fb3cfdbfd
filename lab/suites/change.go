package main

import (
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
)

// A change is the difference between a commit and the working tree.
type change struct {
	files    []string
	packages packages
	// everything says that the change affects every suite.
	everything bool
	// redefined has the names of the suites whose rows have changed.
	redefined []string
}

func changeSince(t *table, since string) (*change, error) {
	commit, err := resolveCommit(since)
	if err != nil {
		return nil, fmt.Errorf("SINCE=%s is no commit of this clone; check the name, or fetch the commit", since)
	}
	files, err := filesChangedSince(commit)
	if err != nil {
		return nil, err
	}
	all, err := readPackages(os.DirFS("."))
	if err != nil {
		return nil, err
	}
	// If that commit has no table in today's format, every suite is new.
	before := new(table)
	if text, err := git("show", commit+":"+tableFile); err == nil {
		if parsed, err := parseTable([]byte(text + "\n")); err == nil {
			before = parsed
		}
	}
	return newChange(before, t, all, files), nil
}

func newChange(before, after *table, all packages, files []string) *change {
	c := &change{files: files, packages: all}
	sharedFileChanged := slices.ContainsFunc(files, func(file string) bool { return slices.Contains(after.Everything.list(), file) })
	c.everything = sharedFileChanged || before.Prelude != after.Prelude
	for _, s := range after.Suites {
		if old, _ := before.find(s.Name); old != s {
			c.redefined = append(c.redefined, s.Name)
		}
	}
	return c
}

// touches reports whether the suite itself has changed, or something that the suite is about.
func (c *change) touches(s suite) bool {
	base, _ := splitName(s.Name)
	if c.everything || slices.Contains(c.redefined, s.Name) || slices.Contains(c.redefined, base) {
		return true
	}
	return slices.ContainsFunc(c.files, func(file string) bool {
		return slices.ContainsFunc(s.About.list(), func(pattern string) bool { return c.matches(pattern, file) })
	})
}

// canAffect is touches, but also counts the code that the suite's packages import, and the files that tests may read.
func (c *change) canAffect(s suite) bool {
	imported := c.packages.importedBy(func(dir string) bool {
		return slices.ContainsFunc(s.About.list(), func(pattern string) bool { return matchesPath(pattern, dir) })
	})
	isImportedCode := func(file string) bool { return imported[c.packages.owner(file)] && !isTestFile(file) }
	mayReadAnyFile := s.inCI() && slices.Contains(s.About.list(), "...") && len(c.files) > 0
	return c.touches(s) || mayReadAnyFile || slices.ContainsFunc(c.files, isImportedCode)
}

// matches reports whether a pattern of the key about covers a file.
func (c *change) matches(pattern, file string) bool {
	owner := c.packages.owner(file)
	switch {
	case pattern == "...":
		return owner != ""
	case strings.Contains(pattern, "*"):
		matched, _ := path.Match(pattern, path.Base(file)) // a test refuses a pattern that matches no file
		return matched
	}
	return pattern == owner || matchesPath(pattern, file)
}

// matchesPath reports whether a pattern is the name itself, or a tree that has the name.
func matchesPath(pattern, name string) bool {
	if tree, isTree := strings.CutSuffix(pattern, "..."); isTree {
		return strings.HasPrefix(name+"/", tree)
	}
	return pattern == name
}

// changedPackages returns the packages of the changed files, as arguments of the go command.
func (c *change) changedPackages() []string {
	if c.everything {
		return []string{"./..."}
	}
	var dirs []string
	for _, file := range c.files {
		if owner := c.packages.owner(file); owner != "" {
			dirs = append(dirs, "./"+owner)
		}
	}
	return sortedSet(dirs)
}
