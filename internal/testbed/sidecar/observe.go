package sidecar

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// maxLog limits the copy of a container's output on the disk of its node.
const maxLog = 256 << 20

// captureOutput replaces the supervisor's standard output and error by a pipe, and starts copyOutput on that pipe. The program
// inherits the pipe, and other processes reach it as /proc/1/fd/1. flush points both descriptors back at the original
// standard output, and waits until all output has been copied.
func (s *supervisor) captureOutput() (flush func() error, err error) {
	original, err := unix.FcntlInt(1, unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		return nil, err
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	redirect := func(to int) error { return errors.Join(unix.Dup2(to, 1), unix.Dup2(to, 2)) }
	kubelet := os.NewFile(uintptr(original), "stdout")
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		s.copyOutput(r, kubelet)
	}()
	flush = func() error {
		// The deadline is needed because a process outside the program's process group may keep the pipe open.
		err := errors.Join(r.SetReadDeadline(time.Now().Add(5*time.Second)), redirect(original))
		<-copied
		return errors.Join(err, r.Close(), kubelet.Close())
	}
	return flush, errors.Join(redirect(int(w.Fd())), w.Close())
}

// copyOutput passes the output from r on to the kubelet, and keeps a copy in CONTAINER.log that is never rotated.
// The copy stops at its first failure, or above maxLog, and the journal then gets one entry with the reason.
func (s *supervisor) copyOutput(r, kubelet *os.File) {
	log, failure := os.OpenFile(s.runPath(s.container+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if failure == nil {
		defer log.Close()
	}
	buffer := make([]byte, 64<<10)
	noted := false
	for {
		n, err := r.Read(buffer)
		if err != nil {
			return
		}
		_, _ = kubelet.Write(buffer[:n]) // the results of the run depend only on the copy
		if failure == nil {
			_, failure = log.Write(buffer[:n])
		}
		size, _ := log.Seek(0, io.SeekCurrent) // the size matters only while the log works
		if failure == nil && size > maxLog {
			failure = fmt.Errorf("it exceeds %d MiB", maxLog>>20)
		}
		if failure != nil && !noted {
			noted = true
			s.note(Entry{Problem: "its log is incomplete: " + failure.Error()})
		}
	}
}

// shareOutputs makes the output files readable for the sidecar, which may run as another user. It ignores errors, because
// the sidecar lists the files that it cannot read in SkippedFile.
func (s *supervisor) shareOutputs() {
	_ = filepath.WalkDir(s.outputPath("."), func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil
		}
		var readable fs.FileMode
		switch {
		case d.IsDir():
			readable = 0o555
		case d.Type().IsRegular():
			readable = 0o444
		default:
			return nil
		}
		if info, err := d.Info(); err == nil {
			_ = os.Chmod(name, info.Mode()|readable)
		}
		return nil
	})
}

// journalCounters journals how long the program has waited for a CPU since the last call, and how often it was throttled or
// hit by the OOM killer. It writes no entry if there is nothing to report.
func (s *supervisor) journalCounters() {
	e := Entry{Time: time.Now()}
	s.cpu.sample(s.readThreads())
	if s.cpu.waited >= minCPUWait {
		e.CPUWait = s.cpu.waited
		e.CPUTime = s.cpu.ran
		e.Period = e.Time.Sub(s.countedAt)
	}
	s.cpu.threadTimes = threadTimes{}
	s.countedAt = e.Time
	if now, known := readCounters(string(s.volumes)); known {
		e.Throttled = now.throttled - s.counters.throttled
		e.OOMKills = now.oomKills - s.counters.oomKills
		s.counters = now
	}
	if e.CPUWait > 0 || e.Throttled > 0 || e.OOMKills > 0 {
		s.note(e)
	}
}

// counters has the totals of the container's cgroup: the CFS periods with throttling, and the OOM kills.
type counters struct{ throttled, oomKills int }

// readCounters reads the container's own cgroup, of version 2 or 1 (Linux: admin-guide/cgroup-v2.rst,
// scheduler/sched-bwc.rst and admin-guide/cgroup-v1/memory.rst). known reports whether it has found the counter of throttling.
func readCounters(root string) (c counters, known bool) {
	for _, name := range []string{"cpu.stat", "memory.events", "cpu/cpu.stat", "memory/memory.oom_control"} {
		text, _ := os.ReadFile(filepath.Join(root, "sys/fs/cgroup", name)) // the files of the other version do not exist
		for line := range strings.Lines(string(text)) {
			if _, err := fmt.Sscanf(line, "nr_throttled %d", &c.throttled); err == nil {
				known = true
			}
			_, _ = fmt.Sscanf(line, "oom_kill %d", &c.oomKills) // fails for all other lines
		}
	}
	return c, known
}
