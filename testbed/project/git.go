package project

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// GitIgnored returns those paths below dir that git ignores. The paths need not exist. It asks git itself, which knows
// the user's global patterns and the tracked files. Those patterns and a .gitignore count outside a repository too.
func GitIgnored(ctx context.Context, dir string, names []string) (map[string]bool, error) {
	byRepository := map[string][]string{} // git does not answer for the files of a submodule
	repositories := map[string]string{".": "."}
	var repositoryOf func(parent string) string
	repositoryOf = func(parent string) string {
		if repositories[parent] == "" {
			repositories[parent] = parent
			if !exists(filepath.Join(dir, parent, ".git")) {
				repositories[parent] = repositoryOf(path.Dir(parent))
			}
		}
		return repositories[parent]
	}
	parents := map[string]bool{}
	for _, name := range names {
		parents[path.Dir(name)] = true
	}
	for _, name := range names {
		top := repositoryOf(path.Dir(name))
		asked := "./" + strings.TrimPrefix(name, top+"/")
		if parents[name] && !exists(filepath.Join(dir, name)) {
			asked += "/" // git would take a deleted directory for a file, which a pattern such as notes/ does not match
		}
		byRepository[top] = append(byRepository[top], asked)
	}
	ignored := map[string]bool{}
	for top, paths := range byRepository {
		found, err := checkIgnore(ctx, filepath.Join(dir, top), paths)
		if err != nil {
			return nil, fmt.Errorf("ask git which files of %s it ignores: %w", filepath.Join(dir, top), err)
		}
		for _, name := range found {
			ignored[path.Join(top, name)] = true
		}
	}
	return ignored, nil
}

func exists(name string) bool {
	_, err := os.Lstat(name)
	return err == nil
}

func inRepository(dir string) bool {
	return exists(filepath.Join(dir, ".git")) || dir != filepath.Dir(dir) && inRepository(filepath.Dir(dir))
}

// checkIgnore runs git-check-ignore(1) in dir.
func checkIgnore(ctx context.Context, dir string, paths []string) ([]string, error) {
	args := []string{"check-ignore", "-z", "--stdin"}
	if !inRepository(dir) {
		isPatterns := func(name string) bool { return path.Base(name) == ".gitignore" }
		_, noGit := exec.LookPath("git") // a user without git has no global patterns
		if noGit != nil && !exists(filepath.Join(dir, ".gitignore")) && !slices.ContainsFunc(paths, isPatterns) {
			return nil, nil
		}
		empty, err := os.MkdirTemp("", "planet-git-")
		if err != nil {
			return nil, err
		}
		defer func() { _ = os.RemoveAll(empty) }()
		if err := exec.CommandContext(ctx, "git", "init", "--quiet", "--bare", empty).Run(); err != nil {
			return nil, err
		}
		args = append([]string{"--git-dir", empty, "--work-tree", dir}, args...)
	}
	var message strings.Builder
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Dir, cmd.Stdin, cmd.Stderr = dir, strings.NewReader(strings.Join(paths, "\x00")+"\x00"), &message
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 { // no path is ignored
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("%w: %s", err, strings.TrimSpace(message.String()))
	}
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == 0 }), nil
}
