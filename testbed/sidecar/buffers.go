package sidecar

import (
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// A signal discards the samples that a program has in its buffer. So the supervisor ends the writers of MetricsFile in a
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

// interruptWriters sends SIGINT to the writers that would die of SIGTERM, but handle SIGINT, and waits for their end.
// Python is such a program, and flushes its files on the way out.
func (s *supervisor) interruptWriters() {
	writers := slices.DeleteFunc(s.writers(), func(p process) bool {
		return p.catches(unix.SIGTERM) || !p.catches(unix.SIGINT) || p.isFilter()
	})
	hasThreads := slices.ContainsFunc(writers, func(p process) bool { return p.status("Threads") != "1" })
	size := s.samplesSize()
	for range 2 { // after the first signal, Python waits for its other threads
		for _, p := range writers {
			p.signal(unix.SIGINT)
		}
		writers = awaitEnd(writers)
	}
	if hasThreads && len(writers) == 0 && s.samplesSize() == size { // Python does not close a file that a thread refers to
		s.noteLoss()
	}
}

// drain ends the processes that outlive the program, if they may have samples. The filters of a pipeline get no
// signal, because they flush when their input ends.
func (s *supervisor) drain() {
	filters := slices.DeleteFunc(s.processes(), func(p process) bool { return !p.isFilter() })
	if len(s.writers())+len(filters) == 0 {
		return
	}
	s.programStopping = true
	s.interruptWriters()
	writers := s.writers()
	for _, p := range slices.DeleteFunc(s.processes(), process.isFilter) {
		if slices.Contains(writers, p) && !p.catches(unix.SIGTERM) {
			s.noteLoss()
		}
		p.signal(unix.SIGTERM)
	}
	left := awaitEnd(slices.Concat(writers, filters))
	if slices.ContainsFunc(writers, func(p process) bool { return slices.Contains(left, p) }) {
		s.noteLoss()
	}
	for _, p := range writers {
		var status unix.WaitStatus
		if pid, _ := unix.Wait4(int(p), &status, unix.WNOHANG, nil); pid > 0 && diedOfSignal(exitCode(status)) {
			s.noteLoss()
		}
	}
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
