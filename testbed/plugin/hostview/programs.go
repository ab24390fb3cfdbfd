package hostview

import (
	"bufio"
	"debug/elf"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// Words returns the words of commands, sorted and without duplicates. A word may be a shell script, as after sh -c, so Words
// also splits each word at spaces and shell operators. For "cd a && ./b", it adds "cd", "a" and "./b".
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
// libraries. It reports whether there is such a program. Callers can therefore pass every word of a command.
func (b *Builder) AddProgram(word string, env []string) bool {
	named := b.lookPathIn(searchPath(env), word)
	if named == "" {
		return false
	}
	if b.programs[named] { // an earlier call has added the program
		return true
	}
	file := b.ShowProgram(named) // named is the path in PATH, and file is that path with its symbolic links resolved
	for _, dir := range installationsOf(named) {
		b.recordLibraries(dir, b.files)
		b.recordVersions(dir)
	}
	known := b.programs[file]
	b.programs[file] = true
	if !inSystem(named) { // named may be a symbolic link; without the link, a pod would run the next program in PATH
		b.programs[named] = true
	}
	if known { // another name has led to the same file, whose interpreter and libraries are added already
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
	// The linker prints each library as "libc.so.6 => /lib/libc.so.6 (0x7f...)".
	for line := range strings.Lines(string(list)) {
		if _, rest, found := strings.Cut(line, " => "); found {
			file, _, _ := strings.Cut(rest, " (0x")
			files = append(files, file)
		}
	}
	return append(files, linker)
}

// Programs returns the files that AddProgram has found outside the copy of the project.
func (b *Builder) Programs() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(b.programs)), b.copied)
}
