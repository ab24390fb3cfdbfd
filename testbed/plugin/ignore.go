package plugin

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/project"
)

// ignoreFile lists the files that the snapshot of a project leaves out, in the syntax of .dockerignore.
// The project's .gitignore is not used, because it would leave out the project's programs and its virtual environment.
const ignoreFile = ".planetignore"

var errWholeHome = errors.New("the project would be your whole home directory")

// projectSource returns the files of a project, as spec.project and ignoreFile select them. It leaves out results
// directories. It also leaves out the experiment file, because a change of that file need not concern the pods.
func projectSource(p manifest.Project, home, experimentFile string) (project.Source, error) {
	dir, err := resolvePath(p.Directory)
	if err != nil {
		return project.Source{}, fmt.Errorf("%s: spec.project.directory: %w", experimentFile, err)
	}
	home, _ = resolvePath(home) // a user may have no home directory
	containsHome := hostview.Inside(home, dir)
	if p.Include == nil && containsHome {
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
	experimentPath, _ := resolvePath(experimentFile) // planet new has not written the file yet
	included := func(name string) bool {
		return p.Include == nil || slices.ContainsFunc(p.Include, func(part string) bool {
			isInPart := part == "." || hostview.Inside(name, part)
			leadsToPart := hostview.Inside(part, name)
			return isInPart || leadsToPart
		})
	}
	// skip reports whether the snapshot leaves out a path.
	skip := func(name string) bool {
		matches, _ := ignored.MatchesOrParentMatches(name) // readIgnoreFile has compiled the patterns
		isExperiment := filepath.Join(dir, name) == experimentPath
		return !included(name) || matches || isExperiment
	}
	// prune reports whether nothing below a directory belongs to the project.
	prune := func(name string) bool {
		if !included(name) {
			return true
		}
		whollyIgnored := skip(name) && !hasExceptionBelow(ignored, name)
		return whollyIgnored || results.IsDirectory(filepath.Join(dir, name))
	}
	return project.Source{Dir: dir, MaxSize: p.MaxSize, Skip: skip, Prune: prune}, nil
}

// hasExceptionBelow reports whether a pattern that begins with ! can match a path below a directory. Such a pattern
// includes a path again: with "data" and "!data/small.csv", the ignored directory data must still be searched.
func hasExceptionBelow(ignored *patternmatcher.PatternMatcher, dir string) bool {
	return slices.ContainsFunc(ignored.Patterns(), func(p *patternmatcher.Pattern) bool {
		return p.Exclusion() && reachesBelow(strings.Split(p.String(), "/"), strings.Split(dir, "/"))
	})
}

// reachesBelow reports whether a pattern can match a path below a directory. Both arguments are split at the slashes.
func reachesBelow(pattern, dir []string) bool {
	for i, element := range pattern {
		restIsBelow := i == len(dir)
		matchesAnyDepth := strings.Contains(element, "**")
		if restIsBelow || matchesAnyDepth {
			return true
		}
		if matches, _ := filepath.Match(element, dir[i]); !matches { // readIgnoreFile has checked the syntax
			return false
		}
	}
	return false // the pattern ends at or above the directory
}

// resolvePath returns the absolute path of an existing file, without symbolic links.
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

// readIgnoreFile returns a matcher for the default patterns and for the patterns in a file, which need not exist.
func readIgnoreFile(name string) (*patternmatcher.PatternMatcher, error) {
	text, err := plaintext.ReadFile(name, manifest.MaxSize)
	_, namesFile := errors.AsType[*fs.PathError](err)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case namesFile:
		return nil, err
	case err != nil:
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	own, err := ignorefile.ReadAll(bytes.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	patterns := append([]string{"**/.git", ignoreFile}, own...)
	// Try each pattern alone, so that an error can name the pattern. Only a match compiles a pattern.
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
