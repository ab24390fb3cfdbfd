package sidecar

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// A signal discards the results that a program has in its buffers. So the supervisor ends the writers of results in a
// way that lets them flush. If that fails, it reports the loss.

const (
	flushTime = 2 * time.Second // how long a writer may be idle before it exits
	flushPoll = 20 * time.Millisecond
)

// resultFiles returns the collected files other than MetricsFile, by their paths.
func (s *supervisor) resultFiles(open []openFile) map[string]os.FileInfo {
	files := map[string]os.FileInfo{}
	for _, f := range open {
		if s.isResult(f.path) {
			files[f.path] = f.info
		}
	}
	return files
}

// isResult reports whether a path is that of a collected file other than MetricsFile.
func (s *supervisor) isResult(name string) bool {
	isBelow := func(dir string) bool { return strings.HasPrefix(name, strings.TrimSuffix(dir, "/")+"/") }
	if isBelow(s.outputPath(".")) {
		return name != s.outputPath(MetricsFile)
	}
	dir, err := os.Getwd()
	isSkipped := func(other string) bool { return len(other) > len(dir) && isBelow(other) }
	var top, parent unix.Stat_t
	onSameMount := unix.Stat(dir, &top) == nil && unix.Stat(filepath.Dir(name), &parent) == nil && top.Dev == parent.Dev
	return err == nil && isBelow(dir) && onSameMount && !isBelow(s.runPath(".")) && !slices.ContainsFunc(notWorkingDirs, isSkipped)
}

// warnOnce journals a problem, unless the journal has it from this supervisor already.
func (s *supervisor) warnOnce(format string, args ...any) {
	if problem := fmt.Sprintf(format, args...); !slices.Contains(s.problems, problem) {
		s.problems = append(s.problems, problem)
		s.note(Entry{Problem: problem})
	}
}

// noteEnd journals what may be lost if a process ends without flushing. Correct programs keep logs and databases open,
// so only samples can make the run invalid.
func (s *supervisor) noteEnd(h holder) {
	s.noteLoss(h)
	if h.piped {
		s.warnOnce("a signal ended %s, so any output that it had buffered for its pipeline is lost; flush each line", h.name)
	}
	if len(h.files) > 0 {
		var names []string
		for name := range h.files {
			names = append(names, filepath.Base(name))
		}
		slices.Sort(names)
		s.warnOnce("a signal ended %s while it had %.500s open, so anything that it had not flushed is lost; flush and exit on SIGTERM",
			h.name, textfmt.Abbreviate(slices.Compact(names), 5, ", ", " and "))
	}
}

// interruptWriters sends SIGINT to the writers that would die of SIGTERM, but handle SIGINT, and waits for their end.
// Python is such a program, and flushes its files on the way out, with the two exceptions below.
func (s *supervisor) interruptWriters() {
	var writers []process
	var forks, threaded []holder
	for _, h := range s.holders() {
		hasResults := h.direct || h.unproven || h.wrapped || len(h.files) > 0
		if h.graceful || !h.catches(unix.SIGINT) || h.isFilter() || !hasResults {
			continue
		}
		writers = append(writers, h.process)
		h.piped = false // the standard output is flushed in any case
		if h.isFork() {
			forks = append(forks, h)
		} else if h.status("Threads") != "1" {
			threaded = append(threaded, h)
		}
	}
	if s.runEnding {
		writers = append(writers, s.otherPythons(writers)...)
	}
	size := s.samplesSize()
	for range 2 { // after the first signal, Python waits for its other threads
		for _, p := range writers {
			p.signal(unix.SIGINT)
		}
		writers = s.awaitEnd(writers, s.grace/4) // SIGTERM follows, and needs its part of the grace period
	}
	for _, h := range forks { // a worker of multiprocessing ends with _exit(2)
		s.noteEnd(h)
	}
	for _, h := range threaded { // Python does not close a file that a thread refers to
		h.unproven = h.unproven && h.direct && s.samplesSize() == size
		maps.DeleteFunc(h.files, func(name string, before os.FileInfo) bool {
			now, err := os.Stat(name)
			return err != nil || now.Size() != before.Size()
		})
		if !h.alive() {
			s.noteEnd(h)
		}
	}
}

// otherPythons returns the Python programs that SIGTERM would end without their finally and atexit, where they may write
// the samples of a list. It leaves out those with other programs as children, which subprocess.run kills at SIGINT.
func (s *supervisor) otherPythons(known []process) []process {
	all := s.processes()
	launchers := map[process]bool{}
	for _, p := range all {
		if p.alive() && !p.isPython() {
			launchers[process(p.number("status", "PPid", 10))] = true
		}
	}
	return slices.DeleteFunc(all, func(p process) bool {
		isInterruptible := p.isPython() && p.catches(unix.SIGINT) && !p.catches(unix.SIGTERM)
		return !isInterruptible || p.isFork() || p.isFilter() || launchers[p] || slices.Contains(known, p)
	})
}

// noteAbandonedWriter warns of a source of samples that still runs when the program has exited by itself.
func (s *supervisor) noteAbandonedWriter() {
	v := s.survey()
	isOpen := func(p process) bool { return len(v.descriptors(p)) > 0 }
	for _, p := range v.processes {
		if !p.isFilter() && (isOpen(p) || slices.ContainsFunc(v.pipeline(p), isOpen)) {
			s.warnOnce("it exited while a background process still wrote to %s, and that process was cut off; wait for it", MetricsFile)
		}
	}
}

// drain ends the processes that outlive the program, if they may have results. The filters of a pipeline get no
// signal, because they flush when their input ends.
func (s *supervisor) drain() {
	s.noteEndedWriters()
	if !s.programStopping {
		s.noteAbandonedWriter()
	}
	awaited := slices.DeleteFunc(s.processes(), func(p process) bool { return !p.isFilter() })
	awaited = slices.AppendSeq(awaited, maps.Keys(s.writers))
	if len(s.holders())+len(awaited) == 0 {
		return
	}
	s.programStopping = true
	s.interruptWriters()
	var flushing []holder
	for _, h := range s.holders() {
		if h.isFilter() || h.graceful {
			flushing, awaited = append(flushing, h), append(awaited, h.process)
		} else {
			s.noteEnd(h)
		}
	}
	for _, p := range slices.DeleteFunc(s.processes(), process.isFilter) {
		p.signal(unix.SIGTERM)
	}
	left := s.awaitEnd(awaited, s.grace)
	s.noteUnreadSamples()
	for _, h := range flushing {
		var status unix.WaitStatus
		pid, _ := unix.Wait4(int(h.process), &status, unix.WNOHANG, nil)
		if slices.Contains(left, h.process) || pid > 0 && diedOfSignal(exitCode(status)) {
			s.noteEnd(h)
		}
	}
	s.noteEndedWriters()
}

// stop ends the program at the end of the run, and returns its exit code. A program may handle SIGTERM and still exit
// without flushing. Unless a line is cut off, that looks like a program without samples, and so gives only a warning.
func (s *supervisor) stop() int {
	s.runEnding = true
	holders := s.holders()
	code := s.terminate()
	for _, h := range holders {
		if h.direct && h.unproven && h.size == s.samplesSize() && !slices.Contains(s.losers, h.name) {
			s.warnOnce("%s had %s open, and wrote nothing at its end; if it had samples in a buffer, they are lost", h.name, MetricsFile)
		}
	}
	return code
}

// diedOfSignal reports whether an exit code is that of SIGTERM or SIGKILL.
func diedOfSignal(code int) bool {
	return code == 128+int(unix.SIGTERM) || code == 128+int(unix.SIGKILL)
}

// awaitEnd returns the processes that have not ended after flushTime without work. A slow machine or a backlog in a
// pipeline prolongs the wait up to limit.
func (s *supervisor) awaitEnd(processes []process, limit time.Duration) []process {
	processes = slices.Clone(processes)
	began := time.Now()
	for busyAt := began; ; time.Sleep(flushPoll) {
		processes = slices.DeleteFunc(processes, func(p process) bool { return !p.alive() })
		if len(processes) == 0 || time.Since(began) > max(limit, flushTime) {
			return processes
		}
		if slices.ContainsFunc(processes, process.isWorking) {
			busyAt = time.Now()
		} else if time.Since(busyAt) > flushTime {
			isAwaited := func(p process) bool { return slices.Contains(processes, p) }
			if !slices.ContainsFunc(s.laggingFilters(), isAwaited) {
				return processes
			}
			busyAt = time.Now()
		}
	}
}

// noteUnreadSamples journals the loss of the lines that still wait in a pipe, before its reader is killed.
func (s *supervisor) noteUnreadSamples() {
	for _, p := range s.laggingFilters() {
		s.noteLoss(holder{process: p, name: p.status("Name"), unproven: true})
	}
}
