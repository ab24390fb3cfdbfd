package runner

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// Limits of what is kept in memory of a pod's files.
const (
	maxEntries  = 100_000 // journal entries
	maxCPUWaits = 1_000_000
	maxLine     = 4096 // bytes
	maxSignals  = 1000 // names of metrics, and names of barriers
)

const (
	metricsFile = "outputs/" + sidecar.MetricsFile
	probesFile  = "outputs/" + sidecar.SamplesFile
)

// member is one pod of a run, and its recording. A pod that replaces another is a new member.
//
// The watcher's loop changes the field control, and the goroutine of stream sends each new control to the pod's sidecar.
// In the other direction, the sidecar sends frames. A frame is a JSON header, followed by the new bytes of one of the pod's files.
// The stream writes those bytes to the results. It also parses the journal and the samples, and keeps in memory what the
// timeline and the verdict need.
type member struct {
	pod           kubeobj.Pod // its last state; only the watcher uses it
	uid, podName  string
	name          string // the name in the results: the pod's name, and a number if an earlier pod had that name
	replacement   bool   // the pod was created after all pods had been ready
	workload      manifest.Workload
	identity      timeline.Pod   // the ID, workload and site by which events select the pod
	earlyRestarts map[string]int // the restarts of each container before the timeline started
	files         *results.Files // the pod's directory in the results
	present       atomic.Bool    // the last list of pods has the pod, and its sidecar runs
	streamed      chan error     // gets the result of stream; nil until the watcher starts the stream
	changed       chan struct{}  // tells the stream that control has changed

	// Only the stream uses these two fields while it runs.
	offsets map[string]int64  // how many bytes of each file have arrived; frames for other files are refused
	partial map[string][]byte // the incomplete last line of each file

	mu           sync.Mutex      // guards all below
	control      sidecar.Control // what the runner wants of the pod
	entries      []sidecar.Entry // the journal, without the entries that go only to cpuWaits or awake
	cpuWaits     []cpuWait
	awake        []sidecar.Entry            // the journal entries for the periods in which the sidecar ran without a stall
	barriers     map[string]int             // the highest round in which the pod has arrived at each barrier
	signals      map[string]timeline.Signal // by metric: whether the last sample, and any sample, was other than 0
	lastOrder    int                        // the number of the last order that the pod has carried out
	firstUntimed time.Time                  // when the first sample without a time arrived
	rewritten    bool                       // the program has replaced or removed samples
	ahead        time.Duration              // the node's clock is at least this much ahead of this machine's clock
	hasFrame     bool                       // a frame has arrived
	broken       error                      // why the stream last ended
}

func newMember(p kubeobj.Pod, name string, run *manifest.Run, w manifest.Workload, files *results.Files) *member {
	m := &member{
		uid: p.Metadata.UID, podName: p.Metadata.Name, name: name, workload: w, files: files, changed: make(chan struct{}, 1),
		identity: timeline.Pod{ID: w.ID(indexOf(p), p.Metadata.Name), Workload: w.ShortName(), Site: run.Site(w, indexOf(p))},
		offsets:  map[string]int64{sidecar.JournalFile: 0, sidecar.ScrapedFile: 0, metricsFile: 0, probesFile: 0},
		partial:  map[string][]byte{}, barriers: map[string]int{}, signals: map[string]timeline.Signal{},
	}
	for container := range w.Commands {
		m.offsets[container+".log"] = 0
	}
	return m
}

// observe takes a new state of the pod. The annotation InEffect has the pod's site once its emulated network works.
func (m *member) observe(p kubeobj.Pod) {
	m.pod = p
	if site := p.Metadata.Annotations[planetapi.InEffect]; site != "" {
		m.identity.Site = site
	}
}

// finished reports whether the pod is expected to exit, and all its containers have exited with 0.
// The sidecar is the exception: it must still run, because it hands out the output files.
func (m *member) finished() bool {
	return m.workload.Finishes && !slices.ContainsFunc(m.pod.Spec.Containers, func(c kubeobj.Container) bool {
		s := m.pod.Container(c.Name).State
		if c.Name == manifest.SidecarContainer {
			return s.Running == nil
		}
		return s.Terminated == nil || s.Terminated.ExitCode != 0
	})
}

// state returns what the timeline needs to know about the pod.
func (m *member) state() timeline.Pod {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.identity
	p.Finished = m.finished()
	p.Barriers = maps.Clone(m.barriers)
	p.Metrics = maps.Clone(m.signals)
	// The timeline is ahead of the pod, so the orders that the pod has not carried out yet count too.
	for order := m.lastOrder + 1; order <= len(m.control.Orders); order++ {
		if m.replacesProgram(order) {
			forgetLastSamples(p.Metrics)
		}
	}
	return p
}

// replacesProgram reports whether the order with a number, from 1, is a restart or follows a kill.
// The samples from before such an order say nothing about the program that runs after the order.
func (m *member) replacesProgram(order int) bool {
	orders := m.control.Orders
	afterKill := order > 1 && orders[order-2].Action == sidecar.Kill
	return afterKill || orders[order-1].Action == sidecar.Restart
}

// forgetLastSamples clears Last in each signal, and keeps Ever. A restarted leader, for example, must not count as the
// leader until it reports that again.
func forgetLastSamples(signals map[string]timeline.Signal) {
	for name, s := range signals {
		signals[name] = timeline.Signal{Ever: s.Ever}
	}
}

// measuresFrom reports whether the pod may have results without a time, and when the pod began to measure them.
// The warm-up cannot exclude such results, so the run must be free of disturbance from that time on.
//
// A pod has such results if it has written a sample without a time, or if it is a Job's pod without any sample.
// The pod measures from its first barrier, if it reached that barrier before such a sample. For the start barrier, that
// time is start, which is time 0 of the timeline. Without a barrier, from is zero, which stands for the pod's own beginning.
// The stream must have ended.
func (m *member) measuresFrom(start time.Time) (from time.Time, measures bool) {
	hasUntimedSample := !m.firstUntimed.IsZero()
	isJobWithoutSamples := m.workload.Finishes && len(m.signals) == 0
	if !hasUntimedSample && !isJobWithoutSamples {
		return time.Time{}, false
	}
	for _, e := range m.entries {
		beforeSamples := !hasUntimedSample || e.Time.Before(m.firstUntimed)
		if e.Barrier == "" || !beforeSamples {
			continue
		}
		if e.Barrier == sidecar.StartBarrier {
			return start, true
		}
		return e.Time, true
	}
	return time.Time{}, true
}

// hasSample reports whether the pod has a sample of a metric. The stream must have ended.
func (m *member) hasSample(metric string) bool {
	_, ok := m.signals[metric]
	return ok
}

// updateControl applies change to the pod's control. If that makes a difference, the stream sends the new control.
func (m *member) updateControl(change func(*sidecar.Control)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before := m.control
	change(&m.control)
	if !reflect.DeepEqual(before, m.control) {
		select {
		case m.changed <- struct{}{}:
		default:
		}
	}
}

// finalAttempts is how often the stream connects at the end of a run before it gives up.
const finalAttempts = 3

// stream receives the pod's files until the programs have been stopped. After a failure, it connects again a second later,
// and resumes at m.offsets. During the run, it retries without a limit. After the order to stop, it makes at most
// finalAttempts attempts, and gives up at once if the sidecar does not run.
func (m *member) stream(ctx context.Context, source backend.Files) error {
	for attempts := 0; ; {
		m.mu.Lock()
		if m.control.Stop {
			attempts++
		}
		m.mu.Unlock()
		err := errors.New("its sidecar does not run")
		if m.present.Load() {
			err = m.connect(ctx, source)
			m.mu.Lock()
			m.broken = err
			m.mu.Unlock()
		} else if attempts > 0 {
			return err
		}
		if err == nil || attempts == finalAttempts || errors.Is(err, results.ErrTooLarge) || sleep.For(ctx, time.Second) != nil {
			return err
		}
	}
}

// connect makes one connection to the pod's sidecar, and returns when that connection ends.
// It sends the control at first and after each change, and passes the sidecar's frames to receive.
func (m *member) connect(ctx context.Context, source backend.Files) error {
	var sending sync.WaitGroup
	defer sending.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	in, controls := io.Pipe()
	defer in.Close()
	sending.Go(func() {
		defer controls.Close()
		for ctx.Err() == nil {
			m.mu.Lock()
			c := m.control
			m.mu.Unlock()
			if json.NewEncoder(controls).Encode(c) != nil {
				return
			}
			select {
			case <-m.changed:
			case <-ctx.Done():
			}
		}
	})
	return source.Record(ctx, m.podName, m.uid, m.offsets, in, m.receive)
}

// receive stores frames. They come from the user's pod, and so are not trusted.
func (m *member) receive(stream io.Reader) error {
	for r := bufio.NewReader(stream); ; {
		line, err := r.ReadSlice('\n')
		if errors.Is(err, io.EOF) && len(line) == 0 {
			return nil
		} else if err != nil {
			return err
		}
		var f sidecar.Frame
		err = json.Unmarshal(line, &f)
		offset, known := m.offsets[f.File]
		unknownFile := f.File != "" && !known              // the first frame has no file
		wrongOffset := f.Offset != 0 && f.Offset != offset // a frame replaces its file or continues it
		wrongSize := f.Size < 0 || f.Size > sidecar.MaxFrame
		if err != nil || unknownFile || wrongOffset || wrongSize {
			return fmt.Errorf("invalid frame %.100q", line)
		}
		ahead := time.Until(f.Time) // too low by the frame's time in transit, so the highest value is the best
		data := make([]byte, f.Size)
		if _, err := io.ReadFull(r, data); err != nil {
			return err
		}
		if known {
			if err := m.files.WriteAt(f.File, data, f.Offset); err != nil {
				return err
			}
			m.offsets[f.File] = f.Offset + f.Size
		}
		m.mu.Lock()
		if !m.hasFrame || ahead > m.ahead {
			m.ahead, m.hasFrame = ahead, true
		}
		if f.Offset < offset { // the frame replaces its file
			m.partial[f.File] = nil
			m.rewritten = m.rewritten || f.File == metricsFile
		}
		if f.File == sidecar.JournalFile || f.File == sidecar.ScrapedFile || f.File == metricsFile {
			m.readLines(f, data)
		}
		m.mu.Unlock()
	}
}

// readLines splits the data of a frame into lines, and keeps an incomplete last line for the next frame.
// It skips invalid lines; package results warns of invalid samples later. The caller holds m.mu.
func (m *member) readLines(f sidecar.Frame, data []byte) {
	file := f.File
	data = append(m.partial[file], data...)
	m.partial[file] = nil
	for line := range bytes.Lines(data) {
		switch {
		case line[len(line)-1] != '\n':
			m.partial[file] = bytes.Clone(line[:min(len(line), maxLine)])
		case len(line) > maxLine:
		// The line is skipped.
		case file == sidecar.JournalFile:
			m.readEntry(line)
		default:
			m.readSample(line, f.Time)
		}
	}
}

// readSample updates the signal of a metric from a line NAME,VALUE or NAME,VALUE,UNIX_TIME, whose frame has the time sent.
func (m *member) readSample(line []byte, sent time.Time) {
	name, rest, _ := bytes.Cut(bytes.TrimSpace(line), []byte(","))
	text, _, timed := bytes.Cut(rest, []byte(","))
	if !timed && m.firstUntimed.IsZero() {
		m.firstUntimed = sent
	}
	value, err := strconv.ParseFloat(string(bytes.TrimSpace(text)), 64)
	if err != nil {
		return
	}
	s, known := m.signals[string(name)]
	changes := known && s.Last != (value != 0)
	isNewAndFits := !known && len(m.signals) < maxSignals
	if changes || isNewAndFits {
		m.signals[string(name)] = timeline.Signal{Last: value != 0, Ever: s.Ever || value != 0}
	}
}

// readEntry keeps a line of the journal, and follows the pod's barriers, orders and exits.
// Entries about stalls and CPU waits are frequent. They have lists of their own, so that they do not use up maxEntries.
func (m *member) readEntry(line []byte) {
	var e sidecar.Entry
	if json.Unmarshal(line, &e) != nil {
		return
	}
	if e.Awake != nil {
		if len(m.awake) < maxEntries {
			m.awake = append(m.awake, e)
		}
		return
	}
	if len(m.entries) >= maxEntries {
		return
	}
	m.addCPUWait(e)
	if e.CPUWait == 0 || e.Throttled > 0 || e.OOMKills > 0 { // a mere wait for a CPU is only in m.cpuWaits
		m.entries = append(m.entries, e)
	}
	if e.Barrier != "" && len(m.barriers) < maxSignals {
		m.barriers[e.Barrier] = max(m.barriers[e.Barrier], e.Round, 1) // an entry without a round is for round 1
	}
	if e.Order > m.lastOrder && e.Order <= len(m.control.Orders) {
		m.lastOrder = e.Order
		if m.replacesProgram(e.Order) {
			forgetLastSamples(m.signals)
		}
	}
	if e.Exit != nil && *e.Exit != 0 {
		forgetLastSamples(m.signals)
	}
}
