package runner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

// A container counts as throttled if that happened in so many CFS periods, of 100 ms each, within the window.
const (
	throttledPeriods = 5
	throttledWindow  = 5 * time.Second
)

// judgePod reads the journal of a pod. counts is the time from which on the run's results were measured.
func (w *watcher) judgePod(m *member, out *results.Pod, counts time.Time, failed bool) {
	if out.Deleted = !slices.Contains(w.current, m); out.Deleted {
		w.record.Find(manifest.Exit, "pod %s was deleted during the run; only its streamed logs and samples are kept", m.name)
	}
	if m.rewritten {
		w.record.Find(manifest.Data, "pod %s: %s was overwritten or renamed, so samples are missing; only append to the file", m.name, sidecar.MetricsFile)
	}
	w.noteRepeatedBarriers(m)
	for _, s := range m.workload.Scrapes {
		names := slices.Sorted(maps.Keys(s.Metrics))
		if !failed && !slices.ContainsFunc(names, m.hasSample) {
			out.Skipped = append(out.Skipped, fmt.Sprintf("port %d, path %s gave no sample; check both, and the names of the metrics", s.Port, s.Path))
			continue
		}
		for _, name := range names {
			if !failed && !slices.ContainsFunc(w.members, func(other *member) bool { return other.hasSample(name) }) {
				w.record.Note("no pod gave a sample of %s; check its name and labels. A histogram or summary also needs new observations", s.Metrics[name])
			}
		}
	}
	for _, e := range m.entries {
		if e.TCP != nil {
			out.TCP = e.TCP
		}
		if problem := strings.TrimPrefix("container "+e.Container+": "+e.Problem, "container : "); e.Problem != "" && len(out.Skipped) < MaxWarnings {
			out.Skipped = append(out.Skipped, problem)
		}
	}
	w.noteOtherTCP(m, out.TCP)
	for i := range out.Containers {
		c := &out.Containers[i]
		ended := w.judgeContainer(m, c, counts) || m.pod.Container(c.Name).State.Terminated != nil
		out.Running = out.Running || !ended
		if w.instrumented && slices.Contains(m.workload.Unsupervised, c.Name) {
			w.record.Note("container %s of %s is not supervised: its CPU throttling is unknown, it was not stopped before its files were collected, "+
				"and its log may have been rotated; a supervisor needs %s", c.Name, m.workload.Name, manifest.ToSupervise)
		}
	}
}

// noteOtherTCP names the defaults that a pod did not get.
// A kubelet may refuse sysctls, so a cluster gets only those that the file asks for.
func (w *watcher) noteOtherTCP(m *member, observed map[string]string) {
	var others []string
	for _, name := range slices.Sorted(maps.Keys(w.run.TCP)) {
		short := strings.TrimPrefix(name, "net.ipv4.")
		if had := observed[short]; had != "" && had != w.run.TCP[name] && !m.workload.SetsSysctl(name) {
			others = append(others, short+" "+had)
		}
	}
	if len(others) > 0 {
		w.record.Note("pods had the TCP settings of their node, and not the defaults of spec.tcp: %s", strings.Join(others, ", "))
	}
}

// noteRepeatedBarriers names a barrier that a program has called in a loop, but without the number of a new round.
func (w *watcher) noteRepeatedBarriers(m *member) {
	type call struct {
		barrier string
		round   int
	}
	calls := map[call]int{}
	for _, e := range m.entries {
		if e.Order > 0 || e.Exit != nil { // the program may start again
			clear(calls)
		}
		if e.Barrier == "" || e.Barrier == sidecar.StartBarrier {
			continue
		}
		c := call{e.Barrier, max(1, e.Round)}
		calls[c]++
		if calls[c] > len(m.workload.Commands)+len(m.workload.Unsupervised) {
			w.record.Note("%s called the barrier %s again, and did not wait; number the rounds, as in: barrier %[2]s 2", m.workload.Name, e.Barrier)
		}
	}
}

// judgeContainer reports whether the container's program was stopped and has exited with 0.
func (w *watcher) judgeContainer(m *member, c *results.Container, counts time.Time) (stopped bool) {
	var window []sidecar.Entry
	worst, sum := 0, 0
	for _, e := range m.entries {
		if e.Container != c.Name {
			continue
		}
		stopped = stopped || e.Stopped != nil && *e.Stopped == 0
		if e.Time.After(w.end) {
			continue
		}
		if at := e.Time.Sub(cmp.Or(w.start, w.began)).Seconds(); e.OOMKills > 0 {
			w.record.Find(manifest.Exit, "pod %s: container %s had an OOM kill at %.0f s; raise its memory limit of %s", m.name, c.Name, at, c.Limits["memory"])
		} else if e.Exit != nil && !e.Time.Before(w.start) && (*e.Exit != 0 || !m.workload.Finishes) && c.Restarts == c.EarlyRestarts && w.record.Failure == "" && slices.Contains(w.current, m) {
			w.record.Find(manifest.Exit, "pod %s: container %s exited with code %d at %.0f s", m.name, c.Name, *e.Exit, at)
		}
		if e.Throttled > 0 && !e.Time.Before(counts) {
			for window, sum = append(window, e), sum+e.Throttled; e.Time.Sub(window[0].Time) >= throttledWindow; window = window[1:] {
				sum -= window[0].Throttled
			}
			c.ThrottledPeriods, worst = c.ThrottledPeriods+e.Throttled, max(worst, sum)
		}
	}
	if worst >= throttledPeriods {
		w.record.Find(manifest.Throttling, "pod %s: container %s was throttled in %d periods of 100 ms; raise its CPU limit of %s", m.name, c.Name, c.ThrottledPeriods, c.Limits["cpu"])
	}
	return stopped
}
