package sidecar

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/cli"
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

// field returns the first word of a field in a file with lines "NAME: VALUE", or "".
func (p process) field(file, name string) string {
	text := readPolled(p.path(file))
	_, rest, _ := strings.Cut("\n"+string(text), "\n"+name+":")
	var word string
	_, _ = fmt.Sscan(rest, &word)
	return word
}

// number returns a field that is a number, or -1.
func (p process) number(file, name string, base int) int64 {
	value, err := strconv.ParseInt(p.field(file, name), base, 64)
	if err != nil {
		return -1
	}
	return value
}

// status returns a field of proc_pid_status(5), or "".
func (p process) status(name string) string { return p.field("status", name) }

func (p process) alive() bool { return !slices.Contains([]string{"", "Z", "X"}, p.status("State")) }

func (p process) stopped() bool { return p.status("State") == "T" }

// isWorking reports whether the process computes, or waits for a CPU or a disk.
func (p process) isWorking() bool { return slices.Contains([]string{"R", "D"}, p.status("State")) }

// awaitsInput reports whether the process sleeps in a read of a pipe, or in one of the calls that wait for descriptors.
func (p process) awaitsInput() bool {
	function := string(readPolled(p.path("wchan")))
	return slices.ContainsFunc([]string{"pipe_", "poll", "select"}, func(part string) bool { return strings.Contains(function, part) })
}

// catches reports whether the process has a handler for a signal.
func (p process) catches(sig unix.Signal) bool {
	mask, _ := strconv.ParseUint(p.status("SigCgt"), 16, 64)
	return mask&(1<<(sig-1)) != 0
}

// isFilter reports whether the process reads from an earlier command of a pipeline.
func (p process) isFilter() bool {
	input := p.target("fd/0")
	return strings.HasPrefix(input, "pipe:") && input != process(os.Getpid()).target("fd/0")
}

// hasUnreadInput reports whether bytes wait in the pipe of a filter.
func (p process) hasUnreadInput() bool {
	fd, err := unix.Open(p.path("fd/0"), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	input := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	_, err = unix.Poll(input, 0)
	return err == nil && input[0].Revents&unix.POLLIN != 0
}

// feeds reports whether the standard output of the process is the input of another.
func (p process) feeds(other process) bool {
	output := p.target("fd/1")
	return strings.HasPrefix(output, "pipe:") && output == other.target("fd/0")
}

// target returns where a link of the process leads, or "".
func (p process) target(link string) string {
	name, _ := os.Readlink(p.path(link))
	return name
}

// statField returns a number in proc_pid_stat(5), or 0. The fields count from 1.
func (p process) statField(number int) int64 {
	const firstAfterName = 3
	text := readPolled(p.path("stat"))
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	if len(fields) <= number-firstAfterName {
		return 0
	}
	value, _ := strconv.ParseInt(fields[number-firstAfterName], 10, 64)
	return value
}

// isFork reports whether the process still runs the program of its parent.
func (p process) isFork() bool {
	const flagsField, forkedWithoutExec = 9, 0x40 // PF_FORKNOEXEC
	return p.statField(flagsField)&forkedWithoutExec != 0
}

// zombieStatus returns the status of a process that has ended, until its parent reaps it.
func (p process) zombieStatus() (_ unix.WaitStatus, known bool) {
	const exitCodeField = 52
	if p.status("State") != "Z" {
		return 0, false
	}
	return unix.WaitStatus(p.statField(exitCodeField)), p.status("State") == "Z"
}

// hasMemory reports whether the process runs, and has not begun to exit. An exit frees the memory before it closes the files.
func (p process) hasMemory() bool { return p.status("VmSize") != "" }

// executable returns the name of the program's file, which for a script is that of the interpreter.
func (p process) executable() string { return filepath.Base(p.target("exe")) }

// isOneOf reports whether the process runs one of some programs. All commands of BusyBox have the same executable.
func (p process) isOneOf(programs []string) bool {
	return slices.Contains(programs, p.status("Name")) || slices.Contains(programs, p.executable())
}

func (p process) commandLine() string {
	text := readPolled(p.path("cmdline"))
	return string(text)
}

// variable returns the value with which an environment variable began.
func (p process) variable(name string) string {
	text := readPolled(p.path("environ"))
	return cli.Std{Env: strings.Split(string(text), "\x00")}.Getenv(name)
}

// ioCount returns a field of proc_pid_io(5), or -1.
func (p process) ioCount(name string) int64 { return p.number("io", name, 10) }

// writesOnlyBuffers reports whether the process has written nothing but full buffers, or nothing at all.
func (p process) writesOnlyBuffers() bool {
	written := p.ioCount("wchar")
	return written%smallestBuffer == 0 && written >= p.ioCount("syscw")*smallestBuffer
}

// descriptorField returns a field of proc_pid_fdinfo(5), or 0.
func (p process) descriptorField(fd, name string, base int) int64 {
	return max(0, p.number("fdinfo/"+fd, name, base))
}

// descriptorSlots returns a bound of the number of open descriptors.
func (p process) descriptorSlots() int { return int(max(0, p.number("status", "FDSize", 10))) }

// openFile is a descriptor of a regular file.
type openFile struct {
	fd, path string
	info     os.FileInfo
}

// writtenFiles returns the regular files that the process has open for writing.
func (p process) writtenFiles() (files []openFile) {
	for _, fd := range listDirectory(p.path("fd")) {
		link := p.path("fd/" + fd)
		target, err := os.Stat(link)
		if err != nil || !target.Mode().IsRegular() {
			continue
		}
		name, _ := os.Readlink(link)
		if info, err := os.Lstat(link); err == nil && info.Mode()&0o200 != 0 { // the link has the mode in which the file was opened
			files = append(files, openFile{fd, name, target})
		}
	}
	return files
}

func (p process) signal(sig unix.Signal) { _ = unix.Kill(int(p), sig) }
