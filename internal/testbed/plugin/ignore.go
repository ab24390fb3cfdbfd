package plugin

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/internal/testbed/project"
)

// ignoreFile has the syntax of .dockerignore. The project's .gitignore would leave out its programs and its virtual environment.
const ignoreFile = ".planetignore"

var errWholeHome = errors.New("the project would be your whole home directory")

// projectSource returns the files of a project. It leaves out the experiment file, whose changes need not concern the pods.
func projectSource(p manifest.Project, home, experimentFile string) (project.Source, error) {
	dir, err := resolvePath(p.Directory)
	if err != nil {
		return project.Source{}, fmt.Errorf("%s: spec.project.directory: %w", experimentFile, err)
	}
	if home, _ := resolvePath(home); p.Include == nil && hostview.Inside(home, dir) {
		return project.Source{}, cli.Hint(errWholeHome,
			"move the experiment into a directory of its own, or list its files in spec.project.include")
	}
	for _, name := range p.Include {
		if _, err := resolvePath(filepath.Join(dir, name)); err != nil {
			return project.Source{}, fmt.Errorf("%s: spec.project.include: %w", experimentFile, err)
		}
	}
	ignored, err := readIgnoreFile(filepath.Join(dir, ignoreFile))
	if err != nil {
		return project.Source{}, err
	}
	own, _ := resolvePath(experimentFile) // planet new has not written it yet
	included := func(name string) bool {
		return p.Include == nil || slices.ContainsFunc(p.Include, func(part string) bool {
			return part == "." || hostview.Inside(name, part) || hostview.Inside(part, name)
		})
	}
	skip := func(name string) bool {
		matches, _ := ignored.MatchesOrParentMatches(name) // readIgnoreFile has compiled the patterns
		return !included(name) || matches || filepath.Join(dir, name) == own
	}
	prune := func(name string) bool {
		return !included(name) || skip(name) && !hasExceptionBelow(ignored, name) || results.IsDirectory(filepath.Join(dir, name))
	}
	return project.Source{Dir: dir, MaxSize: p.MaxSize, Skip: skip, Prune: prune}, nil
}

// hasExceptionBelow reports whether a pattern that begins with ! can match a path below a directory.
func hasExceptionBelow(ignored *patternmatcher.PatternMatcher, dir string) bool {
	return slices.ContainsFunc(ignored.Patterns(), func(p *patternmatcher.Pattern) bool {
		return p.Exclusion() && reachesBelow(strings.Split(p.String(), "/"), strings.Split(dir, "/"))
	})
}

// reachesBelow compares the elements of a pattern with the elements of a directory's path.
func reachesBelow(pattern, dir []string) bool {
	for i, element := range pattern {
		if i == len(dir) || strings.Contains(element, "**") {
			return true
		}
		if matches, _ := filepath.Match(element, dir[i]); !matches { // readIgnoreFile has checked the syntax
			return false
		}
	}
	return false
}

func resolvePath(name string) (string, error) {
	if name == "" {
		return "", fs.ErrNotExist
	}
	absolute, err := filepath.Abs(name)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(absolute)
}

func readIgnoreFile(name string) (*patternmatcher.PatternMatcher, error) {
	patterns := []string{"**/.git", ignoreFile}
	err := readFile(name, func(r io.Reader) error {
		own, err := ignorefile.ReadAll(r)
		patterns = append(patterns, own...)
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, pattern := range patterns {
		one, err := patternmatcher.New([]string{pattern})
		if err == nil {
			_, err = one.MatchesOrParentMatches("a")
		}
		if err != nil {
			return nil, cli.Hint(fmt.Errorf("%s: the pattern %.100q: %w", name, pattern, err),
				"write patterns as in .dockerignore, such as data or **/*.log")
		}
	}
	return patternmatcher.New(patterns)
}
