package sidecar

import (
	"cmp"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// The buffer of another process cannot be seen. So a process whose output may become samples has to show that it keeps
// none, by writing in pieces that are smaller than a buffer. If a signal ends it without that proof, samples count as lost.

const smallestBuffer = 4096 // bytes; that of C and Go

var (
	shells = []string{"sh", "ash", "bash", "dash", "ksh", "zsh"}
	// unbuffered are other programs that often inherit the file of samples or begin a pipeline, and keep no lines to themselves.
	unbuffered = []string{"cat", "dd", "nc", "sleep", "socat", "tail", "tee", "time", "timeout", "yes"}
)

// holder is what a process may have in its buffers. It is read before a signal, because it is unknown afterwards.
type holder struct {
	process
	name     string
	direct   bool                   // it has MetricsFile open, and may have a buffer for it
	unproven bool                   // it may have samples in a buffer, for that file or for a pipeline
	wrapped  bool                   // it is Python, and may have put a buffer of its own in front of an output that becomes samples
	piped    bool                   // it may have a buffer for a pipeline that is not known to write samples
	files    map[string]os.FileInfo // the other result files that it has open
	graceful bool                   // it handles SIGTERM, and so may flush before its end
	size     int64                  // of MetricsFile
}

// writer is what the supervisor remembers of a process whose output may become samples.
type writer struct {
	holder
	exit          exitHandle
	neverFlushes  bool  // it is a worker of Python, which ends with _exit(2)
	interruptible bool  // it handles only SIGINT, as Python does, which flushes and then dies of that signal
	last          *flow // at the previous look
	blocks, lines int   // how often its pipeline has got only full buffers between two looks, and how often something else
	unanswered    int   // how often it has written between two looks, while the next command has read nothing
	hasFed        bool  // the next command has read something since it first waited for input
}

// flow counts the bytes that a process has written, that the next command of its pipeline has read, and that the log has.
type flow struct {
	written, read, logged int64
	isReading             bool // the next command has waited for input; before that, it may have read only its own libraries
}

// survey is a look at the processes of the program.
type survey struct {
	processes []process
	filters   []process
	files     map[process][]openFile
	samples   os.FileInfo // nil if the program has removed MetricsFile
}

func (s *supervisor) survey() survey {
	v := survey{processes: s.processes(), files: map[process][]openFile{}}
	v.samples, _ = os.Stat(s.outputPath(MetricsFile))
	for _, p := range v.processes {
		v.files[p] = p.writtenFiles()
		if p.isFilter() {
			v.filters = append(v.filters, p)
		}
	}
	return v
}

// descriptors returns the descriptors with which a process writes to MetricsFile.
func (v survey) descriptors(p process) []openFile {
	return slices.DeleteFunc(slices.Clone(v.files[p]), func(f openFile) bool { return !os.SameFile(f.info, v.samples) })
}

// pipeline returns the commands that follow a process in its pipeline, the nearest first.
func (v survey) pipeline(p process) []process {
	all := []process{p}
	for i := 0; i < len(all); i++ {
		for _, f := range v.filters {
			if !slices.Contains(all, f) && all[i].feeds(f) {
				all = append(all, f)
			}
		}
	}
	return all[1:]
}

// mayWriteSamples reports whether a command of a pipeline has MetricsFile open, or may open it for each line.
func (v survey) mayWriteSamples(p process) bool {
	return len(v.descriptors(p)) > 0 || p.isOneOf(shells) || strings.Contains(p.commandLine(), MetricsFile)
}

// laggingFilters returns the commands of pipelines that have not read all of their input, if that may become samples.
func (s *supervisor) laggingFilters() (lagging []process) {
	v := s.survey()
	for _, p := range v.filters {
		leadsToSamples := v.mayWriteSamples(p) || slices.ContainsFunc(v.pipeline(p), v.mayWriteSamples)
		if leadsToSamples && p.hasUnreadInput() {
			lagging = append(lagging, p)
		}
	}
	return lagging
}

// holders returns the processes that may have results in a buffer, and updates s.writers.
func (s *supervisor) holders() []holder { return s.holdersIn(s.survey()) }

func (s *supervisor) holdersIn(v survey) (all []holder) {
	s.descriptors = 0
	var writing []process
	for _, p := range v.processes {
		s.descriptors += p.descriptorSlots()
		pipeline := v.pipeline(p)
		if len(v.files[p])+len(pipeline) == 0 || p.isOneOf(shells) || p.isOneOf(unbuffered) {
			continue
		}
		h := holder{process: p, name: p.status("Name"), graceful: p.catches(unix.SIGTERM), size: s.samplesSize()}
		h.files = s.resultFiles(v.files[p])
		buffered := slices.DeleteFunc(v.descriptors(p), p.writesAtOnce)
		h.direct = len(buffered) > 0
		h.unproven = h.direct && !s.flushesSamples(p, buffered)
		feedsSamples := slices.ContainsFunc(pipeline, v.mayWriteSamples)
		h.piped = len(pipeline) > 0 && !feedsSamples && !p.printsAtOnce()
		output := slices.DeleteFunc(v.descriptors(p), func(f openFile) bool { return f.fd != "1" })
		if feedsSamples && !s.flushesPipeline(p, pipeline[0]) || len(output) > 0 && !s.flushesSamples(p, output) {
			h.unproven = h.unproven || !p.printsAtOnce()
			h.wrapped = p.isPython()
		}
		if !p.hasMemory() { // its exit has spoiled what was read, so noteEndedWriters judges it by the previous look
			continue
		}
		if h.direct || feedsSamples {
			w := s.writer(p)
			w.holder, w.interruptible = h, w.interruptible || p.catches(unix.SIGINT) && !h.graceful
			writing = append(writing, p)
		}
		all = append(all, h)
	}
	for p := range s.writers {
		if !slices.Contains(writing, p) && p.hasMemory() {
			s.forget(p) // it has closed its file
		}
	}
	return all
}

// writesAtOnce reports whether an interpreter has no buffer for a descriptor.
func (p process) writesAtOnce(f openFile) bool {
	return f.fd == "1" && p.printsAtOnce() || p.isPython() && p.descriptorField(f.fd, "flags", 8)&unix.O_NONBLOCK != 0
}

// flushesSamples reports whether a process that has MetricsFile open writes it line by line. The file alone does not tell,
// because its lines may be those of another process. A proof also holds for later processes with the same command line.
func (s *supervisor) flushesSamples(p process, descriptors []openFile) bool {
	if !s.flushes.Load() {
		s.growth()
	}
	size, rounds := s.sampleRounds()
	if rounds == 0 { // a program may flush only its header
		return false
	}
	isUnused := func(f openFile) bool { return p.descriptorField(f.fd, "pos", 10) == 0 }
	if slices.ContainsFunc(descriptors, isUnused) {
		return s.flushes.Load() && s.proven[p.commandLine()]
	}
	// If the process has written the whole file, its system calls bound the number of its flushes.
	calls, elsewhere := p.ioCount("syscw"), p.ioCount("wchar")-size
	if elsewhere >= 0 && 2*calls < rounds {
		return false
	}
	if !p.writesOnlyBuffers() {
		s.proven[p.commandLine()] = true
	}
	flushesEachRound := elsewhere >= 0 && 2*(calls-elsewhere) >= rounds
	return (s.flushes.Load() || flushesEachRound) && s.proven[p.commandLine()]
}

// sampleRounds returns the size of MetricsFile, and estimates from its end how many samples its most frequent metric has.
// A program that flushes each round of its metrics needs that many writes.
func (v volumes) sampleRounds() (size, rounds int64) {
	f, err := os.Open(v.outputPath(MetricsFile))
	if err != nil {
		return 0, 0
	}
	defer f.Close()
	size = v.samplesSize()
	tail := make([]byte, min(size, smallestBuffer))
	n, _ := f.ReadAt(tail, size-int64(len(tail))) // fewer bytes give fewer rounds
	counts := map[string]int64{}
	for line := range strings.Lines(string(tail[:n])) {
		if name, _, _ := strings.Cut(line, ","); !strings.HasPrefix(line, "name,value") {
			counts[name]++
			rounds = max(rounds, counts[name])
		}
	}
	return size, rounds * size / max(1, int64(n))
}

// flushesPipeline reports whether a process writes line by line to the next command of its pipeline. No counter has the
// pipe alone: the writer may also log, and the reader also reads files. So a single look proves nothing.
func (s *supervisor) flushesPipeline(p, next process) bool {
	w, now := s.writer(p), flow{isReading: next.awaitsInput(), written: p.ioCount("wchar"), read: next.ioCount("rchar")}
	if log, err := os.Stat(s.runPath(s.container + ".log")); err == nil {
		now.logged = log.Size()
	}
	w.count(now)
	if w.blocks > 0 && w.blocks >= w.lines {
		return false
	}
	key := p.commandLine() + "|"
	if w.lines > 1 {
		s.proven[key] = true
	}
	mayHaveOnlyLogged := p.target("fd/2") != p.target("fd/1") && now.written <= now.logged
	passesOnAtOnce := next.isOneOf(unbuffered) || next.isOneOf(shells)
	writesElsewhere := w.unanswered > 1 && !w.hasFed
	hasDelivered := next.ioCount("wchar") > 0 || !mayHaveOnlyLogged && !passesOnAtOnce && !writesElsewhere
	return s.proven[key] || hasDelivered && !p.writesOnlyBuffers()
}

// count judges what has passed through the pipeline since the previous look.
func (w *writer) count(now flow) {
	last := cmp.Or(w.last, &now)
	w.last = &now
	now.isReading = now.isReading || last.isReading
	written, read, logged := now.written-last.written, now.read-last.read, now.logged-last.logged
	isBuffers := func(size int64) bool { return size > 0 && size%smallestBuffer == 0 }
	switch {
	case isBuffers(written) || isBuffers(written-logged) || isBuffers(read):
		w.blocks++
	case written > 0 && read == 0:
		w.unanswered++
	case written > 0 && last.isReading:
		w.lines++
	}
	w.hasFed = w.hasFed || read > 0 && last.isReading
}

// writer returns the entry of a process in s.writers, and creates a missing entry.
func (s *supervisor) writer(p process) *writer {
	if s.writers[p] == nil {
		s.writers[p] = &writer{exit: p.openExitHandle(), neverFlushes: p.isPython() && p.isFork()}
	}
	return s.writers[p]
}

func (s *supervisor) forget(p process) {
	if w := s.writers[p]; w != nil {
		w.exit.close()
		delete(s.writers, p)
	}
}

// noteEndedWriters journals the loss of each writer that has ended without flushing, also if the program itself has killed it.
func (s *supervisor) noteEndedWriters() {
	for p, w := range s.writers {
		status, known := p.zombieStatus()
		if !known {
			status, known = w.exit.status()
		}
		if !known && p.alive() {
			continue
		}
		hasCrashed := status.Signaled() && (status.Signal() != unix.SIGINT || !w.interruptible)
		if known && (hasCrashed || diedOfSignal(exitCode(status))) {
			s.noteLoss(w.holder)
		} else if w.neverFlushes {
			w.graceful = true // it may have closed the file itself
			s.noteLoss(w.holder)
		}
		s.forget(p)
	}
}

// watchWriters follows the writers during the run. It looks once a second, and less often at a program with thousands of
// sockets. It also looks when a writer that lacks a proof may have given one.
func (s *supervisor) watchWriters() {
	due := time.Since(s.surveyedAt) >= time.Second+time.Duration(s.descriptors)*time.Millisecond
	for p, w := range s.writers {
		if w.unproven {
			fileHasLines := w.size != s.samplesSize() && s.flushes.Load()
			hasBegun := w.last != nil && w.last.written == 0 && p.ioCount("wchar") > 0
			due = due || fileHasLines || hasBegun
		}
	}
	if due {
		s.surveyedAt = time.Now()
		s.noteEndedWriters()
		s.holders()
	}
}

// noteLoss journals that a process has ended with what may have been samples in its buffer.
func (s *supervisor) noteLoss(h holder) {
	if h.graceful {
		s.growth()
	}
	hasFlushed := h.graceful && s.samplesSize() > h.size && s.flushes.Load()
	if h.unproven && !hasFlushed && !slices.Contains(s.losers, h.name) {
		s.losers = append(s.losers, h.name)
		s.note(Entry{Unflushed: h.name})
	}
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
