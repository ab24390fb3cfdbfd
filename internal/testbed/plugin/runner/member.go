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
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

// Limits of what is kept in memory of a pod's files.
const (
	maxEntries  = 100_000
	maxCPUWaits = 1_000_000
	maxLine     = 4096
	maxSignals  = 1000
)

const (
	metricsFile = "outputs/" + sidecar.MetricsFile
	probesFile  = "outputs/" + sidecar.SamplesFile
)

// member is one pod of a run, and its recording. A pod that replaces another is a new member.
type member struct {
	pod           kubeobj.Pod // its last state; only the watcher uses it
	uid, podName  string
	name          string // of its directory: the pod's name, and a number if an earlier pod had that name
	replacement   bool   // the pod was created after all pods had been ready
	workload      manifest.Workload
	place         timeline.Pod // ID, workload and site
	earlyRestarts map[string]int
	files         *results.Files
	present       atomic.Bool   // the last list of pods has it, and its sidecar runs
	streamed      chan error    // gets the result of stream; nil until that runs
	changed       chan struct{} // the control has changed

	offsets map[string]int64  // only the stream uses these two
	partial map[string][]byte // the beginning of the last line of each file

	mu        sync.Mutex // guards all below
	control   sidecar.Control
	entries   []sidecar.Entry
	cpuWaits  []cpuWait
	awake     []sidecar.Entry // those that have Awake
	barriers  map[string]int
	signals   map[string]timeline.Signal
	done      int           // the number of the last order that the pod has carried out
	untimed   time.Time     // when its first sample without a time arrived
	rewritten bool          // the program has replaced or removed samples
	ahead     time.Duration // the least by which the node's clock is ahead of ours
	heard     bool
	broken    error // why the stream last ended
}

func newMember(p kubeobj.Pod, name string, run *manifest.Run, w manifest.Workload, files *results.Files) *member {
	m := &member{
		uid: p.Metadata.UID, podName: p.Metadata.Name, name: name, workload: w, files: files, changed: make(chan struct{}, 1),
		place:   timeline.Pod{ID: w.ID(indexOf(p), p.Metadata.Name), Workload: w.ShortName(), Site: run.Site(w, indexOf(p))},
		offsets: map[string]int64{sidecar.JournalFile: 0, sidecar.ScrapedFile: 0, metricsFile: 0, probesFile: 0},
		partial: map[string][]byte{}, barriers: map[string]int{}, signals: map[string]timeline.Signal{},
	}
	for container := range w.Commands {
		m.offsets[container+".log"] = 0
	}
	return m
}

// observe takes a new state of the pod.
func (m *member) observe(p kubeobj.Pod) {
	m.pod = p
	if site := p.Metadata.Annotations[planetapi.InEffect]; site != "" {
		m.place.Site = site
	}
}

// finished reports whether the containers of a pod that is expected to exit have done so.
func (m *member) finished() bool {
	return m.workload.Finishes && !slices.ContainsFunc(m.pod.Spec.Containers, func(c kubeobj.Container) bool {
		s := m.pod.Container(c.Name).State
		if c.Name == manifest.SidecarContainer {
			return s.Running == nil
		}
		return s.Terminated == nil || s.Terminated.ExitCode != 0
	})
}

// state returns what the timeline needs to know.
func (m *member) state() timeline.Pod {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.place
	p.Finished, p.Barriers, p.Metrics = m.finished(), maps.Clone(m.barriers), maps.Clone(m.signals)
	for order := m.done + 1; order <= len(m.control.Orders); order++ {
		if m.replacesProgram(order) { // the timeline is ahead of the pod
			forget(p.Metrics)
		}
	}
	return p
}

// replacesProgram reports whether the samples before an order, which is a number from 1, say nothing about the time after it.
func (m *member) replacesProgram(order int) bool {
	orders := m.control.Orders
	afterKill := order > 1 && orders[order-2].Action == sidecar.Kill
	return afterKill || orders[order-1].Action == sidecar.Restart
}

// forget forgets the last samples.
func forget(signals map[string]timeline.Signal) {
	for name, s := range signals {
		signals[name] = timeline.Signal{Ever: s.Ever}
	}
}

// measuresFrom returns from when on the pod may have measured results that have no time, and so count whatever the
// warm-up is: since its beginning, or since it passed a barrier. The stream has ended.
func (m *member) measuresFrom(start time.Time) (from time.Time, measures bool) {
	if m.untimed.IsZero() && (!m.workload.Finishes || len(m.signals) > 0) {
		return from, false
	}
	for _, e := range m.entries {
		if e.Barrier != "" && (m.untimed.IsZero() || e.Time.Before(m.untimed)) {
			if from = e.Time; e.Barrier == sidecar.StartBarrier {
				return start, true
			}
			break
		}
	}
	return from, true
}

// hasSample reports whether the pod has a sample of a metric. The stream has ended.
func (m *member) hasSample(metric string) bool {
	_, ok := m.signals[metric]
	return ok
}

// order changes the control, and has the stream send it.
func (m *member) order(change func(*sidecar.Control)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before := m.control
	if change(&m.control); !reflect.DeepEqual(before, m.control) {
		select {
		case m.changed <- struct{}{}:
		default:
		}
	}
}

// finalAttempts is how often the stream connects at the end of a run before it gives up.
const finalAttempts = 3

// stream copies what the pod's files gain until the programs have been stopped. After a failure it goes on where it was.
func (m *member) stream(ctx context.Context, source backend.Files) error {
	for attempts := 0; ; {
		m.mu.Lock()
		if m.control.Stop {
			attempts++
		}
		m.mu.Unlock()
		err := errors.New("its sidecar does not run")
		if m.present.Load() {
			err = m.attach(ctx, source)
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

func (m *member) attach(ctx context.Context, source backend.Files) error {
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
		if err != nil || f.File != "" && !known || f.Offset != 0 && f.Offset != offset || f.Size < 0 || f.Size > sidecar.MaxFrame {
			return fmt.Errorf("invalid frame %.100q", line)
		}
		ahead, data := time.Until(f.Time), make([]byte, f.Size)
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
		if !m.heard || ahead > m.ahead {
			m.ahead, m.heard = ahead, true
		}
		if f.Offset < offset {
			m.partial[f.File], m.rewritten = nil, m.rewritten || f.File == metricsFile
		}
		if f.File == sidecar.JournalFile || f.File == sidecar.ScrapedFile || f.File == metricsFile {
			m.readLines(f, data)
		}
		m.mu.Unlock()
	}
}

// readLines takes from whole lines what the timeline and the verdict need. The results name invalid samples.
func (m *member) readLines(f sidecar.Frame, data []byte) {
	file := f.File
	data, m.partial[file] = append(m.partial[file], data...), nil
	for line := range bytes.Lines(data) {
		var e sidecar.Entry
		name, rest, _ := bytes.Cut(bytes.TrimSpace(line), []byte(","))
		text, _, timed := bytes.Cut(rest, []byte(","))
		switch {
		case line[len(line)-1] != '\n':
			m.partial[file] = bytes.Clone(line[:min(len(line), maxLine)])
		case len(line) > maxLine:
		case file != sidecar.JournalFile:
			s, known := m.signals[string(name)]
			if !timed && m.untimed.IsZero() {
				m.untimed = f.Time
			}
			if value, err := strconv.ParseFloat(string(bytes.TrimSpace(text)), 64); err == nil && (known && s.Last != (value != 0) || !known && len(m.signals) < maxSignals) {
				m.signals[string(name)] = timeline.Signal{Last: value != 0, Ever: s.Ever || value != 0}
			}
		case json.Unmarshal(line, &e) != nil:
		case e.Awake != nil:
			if len(m.awake) < maxEntries {
				m.awake = append(m.awake, e)
			}
		case len(m.entries) < maxEntries:
			m.addCPUWait(e)
			if e.CPUWait == 0 || e.Throttled > 0 || e.OOMKills > 0 {
				m.entries = append(m.entries, e)
			}
			if e.Barrier != "" && len(m.barriers) < maxSignals {
				m.barriers[e.Barrier] = max(m.barriers[e.Barrier], e.Round, 1)
			}
			if e.Order > m.done && e.Order <= len(m.control.Orders) {
				m.done = e.Order
				if m.replacesProgram(e.Order) {
					forget(m.signals)
				}
			}
			if e.Exit != nil && *e.Exit != 0 {
				forget(m.signals)
			}
		}
	}
}
