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
// way that lets them flush. If that fails, and the file has not grown line by line, the supervisor reports the loss.

const (
	smallestBuffer = 4096            // bytes; that of C and Go
	flushTime      = 2 * time.Second // how long a writer may take to flush and exit
	flushPoll      = 20 * time.Millisecond
)

// unbuffered are programs that often inherit the file of samples, and keep no lines to themselves.
var unbuffered = []string{"sh", "ash", "bash", "dash", "zsh", "cat", "sleep", "tee", "timeout"}

// writers returns the processes that have MetricsFile open, and may have samples in a buffer or in a pipeline before them.
func (s *supervisor) writers() []process {
	file, err := os.Stat(s.outputPath(MetricsFile))
	return slices.DeleteFunc(s.processes(), func(p process) bool {
		return err != nil || !p.writes(file) || slices.Contains(unbuffered, p.status("Name")) && !p.isFilter()
	})
}

func (v volumes) samplesSize() int64 {
	info, err := os.Stat(v.outputPath(MetricsFile))
	if err != nil {
		return 0
	}
	return info.Size()
}

// growth returns by how much MetricsFile has grown since the last call, and updates s.flushes.
func (s *supervisor) growth() int64 {
	s.growing.Lock()
	defer s.growing.Unlock()
	size := s.samplesSize()
	step := size - s.lastSize
	s.lastSize = size
	if step > 0 {
		s.flushes.Store(step < smallestBuffer)
	}
	return step
}

// watchWrites keeps s.flushes up to date, for as long as the supervisor runs.
func (s *supervisor) watchWrites() {
	for {
		<-after(interval)
		if s.growth() == 0 {
			continue
		}
		// Many single lines look like a buffer, unless the file is watched closely for a moment.
		for i := 0; !s.flushes.Load() && i < 20; i++ {
			time.Sleep(time.Millisecond)
			s.growth()
		}
	}
}

// noteLoss journals that a writer has ended without a chance to flush, unless its samples have come line by line.
func (s *supervisor) noteLoss() {
	if !s.flushes.Load() {
		s.growth()
	}
	if !s.flushes.Load() {
		s.note(Entry{Unflushed: true})
	}
}

// holder is what a process may have in its buffers. It is read before a signal, because it is unknown afterwards.
type holder struct {
	process
	name    string
	samples bool                   // it has MetricsFile open
	files   map[string]os.FileInfo // the other result files that it has open
	piped   bool                   // a later command of a pipeline reads its output
}

// holders returns the processes that may have results in a buffer, or in a pipeline before them.
func (s *supervisor) holders() (all []holder) {
	processes, writers := s.processes(), s.writers()
	filters := slices.DeleteFunc(slices.Clone(processes), func(p process) bool { return !p.isFilter() })
	for _, p := range processes {
		h := holder{process: p, name: p.status("Name"), samples: slices.Contains(writers, p)}
		if slices.Contains(unbuffered, h.name) && !p.isFilter() {
			continue
		}
		h.files = p.writtenFiles()
		maps.DeleteFunc(h.files, func(name string, _ os.FileInfo) bool { return !s.isResult(name) })
		writesAtOnce := strings.HasPrefix(h.name, "python") && p.hasVariable("PYTHONUNBUFFERED")
		h.piped = !writesAtOnce && slices.ContainsFunc(filters, p.feeds)
		if h.samples || h.piped || len(h.files) > 0 {
			all = append(all, h)
		}
	}
	return all
}

// isResult reports whether a path is that of a collected file other than MetricsFile.
func (s *supervisor) isResult(name string) bool {
	isBelow := func(dir string) bool { return strings.HasPrefix(name, strings.TrimSuffix(dir, "/")+"/") }
	if isBelow(s.outputPath(".")) {
		return name != s.outputPath(MetricsFile)
	}
	dir, err := os.Getwd()
	isSkipped := func(other string) bool { return len(other) > len(dir) && isBelow(other) }
	return err == nil && isBelow(dir) && !isBelow(s.runPath(".")) && !slices.ContainsFunc(notWorkingDirs, isSkipped)
}

// warnOnce journals a problem, unless the journal has it from this supervisor already.
func (s *supervisor) warnOnce(format string, args ...any) {
	if problem := fmt.Sprintf(format, args...); !slices.Contains(s.problems, problem) {
		s.problems = append(s.problems, problem)
		s.note(Entry{Problem: problem})
	}
}

// noteEnd journals what may be lost if a process ends without flushing. Whether it had anything to flush cannot be seen,
// and correct programs keep logs and databases open. So only samples can make the run invalid.
func (s *supervisor) noteEnd(h holder) {
	if h.samples {
		s.noteLoss()
	}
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
		if h.catches(unix.SIGTERM) || !h.catches(unix.SIGINT) || h.isFilter() || !h.samples && len(h.files) == 0 {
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
	size := s.samplesSize()
	for range 2 { // after the first signal, Python waits for its other threads
		for _, p := range writers {
			p.signal(unix.SIGINT)
		}
		writers = awaitEnd(writers)
	}
	for _, h := range forks { // a worker of multiprocessing ends with _exit(2), but may just have inherited the file
		if h.samples {
			s.warnOnce("a forked worker had %s open, so any samples that it had not flushed are lost; flush each line", MetricsFile)
		}
		h.samples = false
		s.noteEnd(h)
	}
	for _, h := range threaded { // Python does not close a file that a thread refers to
		h.samples = h.samples && s.samplesSize() == size
		maps.DeleteFunc(h.files, func(name string, before os.FileInfo) bool {
			now, err := os.Stat(name)
			return err != nil || now.Size() != before.Size()
		})
		if !h.alive() {
			s.noteEnd(h)
		}
	}
}

// drain ends the processes that outlive the program, if they may have results. The filters of a pipeline get no
// signal, because they flush when their input ends.
func (s *supervisor) drain() {
	awaited := slices.DeleteFunc(s.processes(), func(p process) bool { return !p.isFilter() })
	if len(s.holders())+len(awaited) == 0 {
		return
	}
	s.programStopping = true
	s.interruptWriters()
	var flushing []holder
	for _, h := range s.holders() {
		if h.isFilter() || h.catches(unix.SIGTERM) {
			flushing, awaited = append(flushing, h), append(awaited, h.process)
		} else {
			s.noteEnd(h)
		}
	}
	for _, p := range slices.DeleteFunc(s.processes(), process.isFilter) {
		p.signal(unix.SIGTERM)
	}
	left := awaitEnd(awaited)
	for _, h := range flushing {
		var status unix.WaitStatus
		pid, _ := unix.Wait4(int(h.process), &status, unix.WNOHANG, nil)
		if slices.Contains(left, h.process) || pid > 0 && diedOfSignal(exitCode(status)) {
			s.noteEnd(h)
		}
	}
}

// stop ends the program at the end of the run, and returns its exit code. Each pod has a MetricsFile, so an empty file
// is remarkable only if a process has it open.
func (s *supervisor) stop() int {
	file, err := os.Stat(s.outputPath(MetricsFile))
	isOpen := err == nil && slices.ContainsFunc(s.processes(), func(p process) bool { return p.writes(file) })
	code := s.terminate()
	if isOpen && s.samplesSize() == 0 {
		s.warnOnce("%s is empty, although the program had it open until the end", MetricsFile)
	}
	return code
}

// diedOfSignal reports whether an exit code is that of SIGTERM or SIGKILL.
func diedOfSignal(code int) bool {
	return code == 128+int(unix.SIGTERM) || code == 128+int(unix.SIGKILL)
}

// awaitEnd returns the processes that still run after flushTime.
func awaitEnd(processes []process) []process {
	processes = slices.Clone(processes)
	for began := time.Now(); ; time.Sleep(flushPoll) {
		processes = slices.DeleteFunc(processes, func(p process) bool { return !p.alive() })
		if len(processes) == 0 || time.Since(began) > flushTime {
			return processes
		}
	}
}
