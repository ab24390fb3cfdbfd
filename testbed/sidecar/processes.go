package sidecar

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// process is a process of the supervised program. It may end at any time, and then has none of the properties below.
type process int

// processes returns the processes that signalAll signals. If the supervisor is process 1, the container has its own PID
// namespace, and all other processes count. Otherwise containers share the namespace, and only the program's group counts.
func (s *supervisor) processes() (all []process) {
	self := os.Getpid()
	for _, name := range listDirectory("/proc") {
		pid, err := strconv.Atoi(name)
		if err != nil || pid == self {
			continue
		}
		group, err := unix.Getpgid(pid)
		if err == nil && (self == 1 || s.pid != 0 && group == s.pid) {
			all = append(all, process(pid))
		}
	}
	return all
}

func (p process) path(name string) string { return fmt.Sprintf("/proc/%d/%s", p, name) }

// status returns the first word of a field in proc_pid_status(5), or "".
func (p process) status(field string) string {
	text, _ := os.ReadFile(p.path("status"))
	_, rest, _ := strings.Cut("\n"+string(text), "\n"+field+":")
	var word string
	_, _ = fmt.Sscan(rest, &word)
	return word
}

func (p process) alive() bool { return !slices.Contains([]string{"", "Z", "X"}, p.status("State")) }

func (p process) stopped() bool { return p.status("State") == "T" }

// catches reports whether the process has a handler for a signal.
func (p process) catches(sig unix.Signal) bool {
	mask, _ := strconv.ParseUint(p.status("SigCgt"), 16, 64)
	return mask&(1<<(sig-1)) != 0
}

// isFilter reports whether the process reads from an earlier command of a pipeline.
func (p process) isFilter() bool {
	input, _ := os.Readlink(p.path("fd/0"))
	inherited, _ := os.Readlink("/proc/self/fd/0")
	return strings.HasPrefix(input, "pipe:") && input != inherited
}

// feeds reports whether the standard output of the process is the input of another.
func (p process) feeds(other process) bool {
	output, _ := os.Readlink(p.path("fd/1"))
	input, _ := os.Readlink(other.path("fd/0"))
	return output != "" && output == input
}

// isFork reports whether the process still runs the program of its parent.
func (p process) isFork() bool {
	const flagsField, forkedWithoutExec = 6, 0x40 // counted after the name in proc_pid_stat(5), and PF_FORKNOEXEC
	text, _ := os.ReadFile(p.path("stat"))
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	if len(fields) <= flagsField {
		return false
	}
	flags, _ := strconv.ParseUint(fields[flagsField], 10, 64)
	return flags&forkedWithoutExec != 0
}

// hasVariable reports whether the process began with a value for an environment variable.
func (p process) hasVariable(name string) bool {
	text, _ := os.ReadFile(p.path("environ"))
	return slices.ContainsFunc(strings.Split(string(text), "\x00"), func(entry string) bool {
		return strings.HasPrefix(entry, name+"=") && entry != name+"="
	})
}

// writtenFiles returns the regular files that the process has open for writing, by their paths.
func (p process) writtenFiles() map[string]os.FileInfo {
	files := map[string]os.FileInfo{}
	for _, fd := range listDirectory(p.path("fd")) {
		link := p.path("fd/" + fd)
		target, err := os.Stat(link)
		if err != nil || !target.Mode().IsRegular() {
			continue
		}
		name, _ := os.Readlink(link)
		if info, err := os.Lstat(link); err == nil && info.Mode()&0o200 != 0 { // the link has the mode in which the file was opened
			files[name] = target
		}
	}
	return files
}

// writes reports whether the process has a file open for writing.
func (p process) writes(file os.FileInfo) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(p.writtenFiles())), func(f os.FileInfo) bool { return os.SameFile(f, file) })
}

func (p process) signal(sig unix.Signal) { _ = unix.Kill(int(p), sig) }
