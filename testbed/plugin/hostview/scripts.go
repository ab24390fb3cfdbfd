package hostview

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// A command such as "./start.sh" runs further programs, which the pods need too. The Builder finds them by a heuristic, and
// parses no language. It splits each script of the project into words, and tests each word as the name of a program and of
// another script. The same words show which variables and files the pods will probably miss (Withheld and Hidden).

// maxScript is the size of the largest file that is read as a script.
const maxScript = 128 << 10

var (
	commentLine  = regexp.MustCompile(`(?m)^\s*#.*`)
	shellLine    = regexp.MustCompile(`^#!.*\b(ba|da|k|z)?sh\b`) // the first line of a shell script
	variableName = regexp.MustCompile(`\b[A-Z][A-Z0-9_]+\b`)
	// tuningVariable matches the variables that tune common runtimes and numerical libraries.
	// These variables take effect even if no script names them.
	tuningVariable = regexp.MustCompile(`^(OMP_|MALLOC_|CUDA_VISIBLE_|RUST_LOG)|_NUM_THREADS$|` +
		`^(GOMAXPROCS|GOGC|GOMEMLIMIT|GODEBUG|JAVA_TOOL_OPTIONS|NODE_OPTIONS|LD_PRELOAD|PYTHONHASHSEED|PYTHONOPTIMIZE)$`)
)

// podVariables are the variables that a pod sets itself, or does not need. Withheld does not report them.
var podVariables = []string{"HOSTNAME", "OLDPWD", "PWD", "PYTHONUNBUFFERED", "SHELL", "SHLVL", "TERM", "TMPDIR"}

// AddCommands adds the programs that commands name, and the programs that the scripts of those commands name.
func (b *Builder) AddCommands(commands, env []string) {
	for _, word := range Words(commands) {
		b.shellWords[word] = true
		b.AddProgram(word, env)
		b.addScript(word, env)
	}
	b.noteVariables(strings.Join(commands, " "))
}

// addScript searches a script for further scripts, programs and variables, and adds them.
// It does nothing unless the word names a text file in the copy of the project.
func (b *Builder) addScript(word string, env []string) {
	file := b.absolutePath(word)
	if b.scripts[file] || !b.copied(file) {
		return
	}
	b.scripts[file] = true
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() || info.Size() > maxScript {
		return
	}
	content, _ := os.ReadFile(file)       // the snapshot has just read the file
	if bytes.IndexByte(content, 0) >= 0 { // a binary file
		return
	}
	isShell := filepath.Ext(file) == ".sh" || shellLine.Match(content)
	text := commentLine.ReplaceAllString(string(content), "")
	b.noteVariables(text)
	for _, word := range Words([]string{text}) {
		b.addScript(word, env)
		b.addScript(filepath.Join(filepath.Dir(file), word+".py"), env) // the word may name a Python module
		if isShell {
			b.shellWords[word] = true
		}
		// In other languages, a word such as time or sort rarely means the system's program of that name.
		if isShell || b.isOwnProgram(word, env) {
			b.AddProgram(word, env)
		}
	}
}

// isOwnProgram reports whether a word names a program outside the directories of the system.
func (b *Builder) isOwnProgram(word string, env []string) bool {
	own := slices.DeleteFunc(searchPath(env), inSystem)
	file := b.lookPathIn(own, word)
	return file != "" && !inSystem(file)
}

// absolutePath returns the absolute path for a path that a shell in the project's directory uses.
// It expands the home directory at the beginning of the path.
func (b *Builder) absolutePath(name string) string {
	for _, home := range []string{"~/", "$HOME/", "${HOME}/"} {
		if rest, found := strings.CutPrefix(name, home); found && len(b.homes) > 0 {
			return filepath.Join(b.homes[0], rest)
		}
	}
	if filepath.IsAbs(name) {
		return filepath.Clean(name)
	}
	return filepath.Join(b.project.Dir, name)
}

// noteVariables takes each upper-case word of a text as the name of a variable that the text may read.
func (b *Builder) noteVariables(text string) {
	for _, name := range variableName.FindAllString(text, -1) {
		b.variables[name] = true
	}
}

// Withheld takes the environment of the user's shell. It returns the names of the variables that the pods do not
// inherit, although the commands are likely to read them.
func (b *Builder) Withheld(shell []string) (names []string) {
	for _, entry := range shell {
		name, _, _ := strings.Cut(entry, "=")
		matters := b.variables[name] || tuningVariable.MatchString(name)
		if matters && !slices.Contains(inherited, name) && !slices.Contains(podVariables, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Hidden returns the words that name a regular file of this machine which a pod cannot read.
// It considers the words of the commands and of their shell scripts.
func (b *Builder) Hidden() (hidden []string) {
	view := b.View()
	for _, word := range slices.Sorted(maps.Keys(b.shellWords)) {
		file := b.absolutePath(word)
		special := Inside(file, "/proc") || Inside(file, "/sys")
		if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() || special {
			continue
		}
		// The caller checks the symbolic links of the project itself, so a file behind such a link is not reported here.
		provided := b.copied(file) || b.isLinked(file) || view.Reaches(file)
		if !provided {
			hidden = append(hidden, word)
		}
	}
	return hidden
}

// isLinked reports whether the path to a file leads through a symbolic link in the copy of the project.
func (b *Builder) isLinked(file string) bool {
	_, links, _ := follow(file) // a path that cannot be resolved has no links
	return slices.ContainsFunc(slices.Collect(maps.Keys(links)), b.copied)
}
