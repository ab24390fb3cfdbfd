package hostview

import (
	"bufio"
	"crypto/sha256"
	"debug/elf"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// inherited are the variables that decide which program a command runs, and the identity of the user.
var inherited = []string{
	"CONDA_PREFIX", "HOME", "JAVA_HOME", "LANG", "LD_LIBRARY_PATH", "LOGNAME", "PATH", "PYENV_VERSION", "PYTHONPATH", "USER", "VIRTUAL_ENV",
}

// Environment returns the variables that the pods of a project inherit. Other variables may hold secrets.
func Environment(getenv func(string) string) (env []string) {
	for _, name := range inherited {
		if value := getenv(name); value != "" {
			env = append(env, name+"="+value)
		}
	}
	return env
}

// OtherVariables returns the names of the inherited variables that differ between two environments.
func OtherVariables(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(inherited), func(name string) bool {
		return cli.Std{Env: a}.Getenv(name) == cli.Std{Env: b}.Getenv(name)
	})
}

// Relocate returns the variables for a project that has moved from one directory to another.
func Relocate(env []string, from, to string) (moved []string) {
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		dirs := filepath.SplitList(value)
		for i, dir := range dirs {
			if from != "" && Inside(dir, from) {
				dirs[i] = to + strings.TrimPrefix(dir, from)
			}
		}
		moved = append(moved, name+"="+strings.Join(dirs, string(filepath.ListSeparator)))
	}
	return moved
}

// Words returns the words of commands, and the words inside those that are shell scripts.
func Words(commands []string) []string {
	words := slices.Clone(commands)
	for _, word := range commands {
		words = append(words, strings.FieldsFunc(word, func(r rune) bool { return strings.ContainsRune(" \t\n;&|<>()='\"`", r) })...)
	}
	slices.Sort(words)
	return slices.Compact(words)
}

// searchPath returns the directories in PATH.
func searchPath(env []string) []string { return filepath.SplitList(cli.Std{Env: env}.Getenv("PATH")) }

// lookPathIn returns the file that a shell in the project's directory would run for a word, or "".
// dirs is the shell's PATH. The shell does not search PATH for a word with a slash.
func (b *Builder) lookPathIn(dirs []string, word string) string {
	if strings.Contains(word, "/") {
		dirs = []string{""}
	}
	for _, dir := range dirs {
		file := b.absolutePath(filepath.Join(dir, word))
		if _, err := exec.LookPath(file); err == nil {
			return file
		}
	}
	return ""
}

// AddProgram adds the program that a word names to the View and to Record.Programs, with its interpreter or its shared
// libraries. It reports whether there is such a program.
func (b *Builder) AddProgram(word string, env []string) bool {
	named := b.lookPathIn(searchPath(env), word)
	if named == "" {
		return false
	}
	if b.programs[named] {
		return true
	}
	file := b.ShowProgram(named)
	for _, dir := range installationsOf(named) {
		b.recordLibraries(dir, b.files)
		b.recordVersions(dir)
	}
	known := b.programs[file]
	b.programs[file] = true
	if !inSystem(named) { // named may be a symbolic link; without the link, a pod would run the next program in PATH
		b.programs[named] = true
	}
	if known {
		return true
	}
	for _, interpreter := range interpreterOf(file) {
		b.AddProgram(interpreter, env)
	}
	for _, library := range librariesOf(file, env) {
		if library = b.Show(library); library != "" {
			b.programs[library] = true
		}
	}
	return true
}

// interpreterOf returns the words of a script's first line, such as /usr/bin/env and python3.
func interpreterOf(file string) []string {
	f, err := os.Open(file)
	if err != nil {
		return nil
	}
	defer f.Close()
	const longest = 256 // BINPRM_BUF_SIZE of Linux
	line, _ := bufio.NewReader(io.LimitReader(f, longest)).ReadString('\n')
	if rest, isScript := strings.CutPrefix(line, "#!"); isScript {
		return strings.Fields(rest)
	}
	return nil
}

// DynamicLinker returns the path of an ELF program's dynamic linker, or "" for a static program.
func DynamicLinker(program string) (string, error) {
	f, err := elf.Open(program)
	if err != nil {
		return "", err
	}
	defer f.Close()
	for _, p := range f.Progs {
		if p.Type == elf.PT_INTERP {
			text, err := io.ReadAll(p.Open())
			return strings.TrimRight(string(text), "\x00"), err
		}
	}
	return "", nil
}

// librariesOf returns the shared libraries and the dynamic linker of a program. It asks the linker, as ldd(1) does.
func librariesOf(program string, env []string) (files []string) {
	linker, err := DynamicLinker(program)
	if err != nil || linker == "" {
		return nil
	}
	cmd := exec.Command(linker, "--list", program)
	cmd.Env = env
	list, _ := cmd.Output() // a library that is missing makes the program fail in the pod
	for line := range strings.Lines(string(list)) {
		if _, rest, found := strings.Cut(line, " => "); found {
			file, _, _ := strings.Cut(rest, " (0x")
			files = append(files, file)
		}
	}
	return append(files, linker)
}

// Digests has the digests of files or directories outside the project, by their paths.
type Digests map[string]string

// Programs returns the files that AddProgram has found outside the copy of the project.
func (b *Builder) Programs() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(b.programs)), b.copied)
}

// Hash returns the digests of those files that are in the View.
func (v View) Hash(files []string) Digests {
	digests := Digests{}
	for _, file := range files {
		// The path may come from an archive, so the target of its links must be in the View.
		resolved, err := filepath.EvalSymlinks(file)
		info, statErr := os.Stat(resolved)
		isRegular := err == nil && statErr == nil && info.Mode().IsRegular()
		if !isRegular || !v.Has(resolved) {
			continue
		}
		if digest := hashFile(resolved); digest != "" {
			digests[file] = digest
		}
	}
	return digests
}

// hashFile returns the SHA-256 digest of a file, or "" if the file cannot be read.
func hashFile(name string) string {
	f, err := os.Open(name)
	if err != nil {
		return ""
	}
	defer f.Close()
	sum := sha256.New()
	if _, err := io.Copy(sum, f); err != nil {
		return ""
	}
	return fmt.Sprintf("sha256:%x", sum.Sum(nil))
}

// Files returns the paths, sorted.
func (d Digests) Files() []string { return slices.Sorted(maps.Keys(d)) }

// Differences returns a message for each file of d that is missing in now, or has another digest there.
func (d Digests) Differences(now Digests) (all []string) {
	for _, file := range d.Files() {
		if now[file] == "" {
			all = append(all, file+" is missing")
		} else if now[file] != d[file] {
			all = append(all, file+" differs")
		}
	}
	return all
}
