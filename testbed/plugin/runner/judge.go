package runner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// Linux enforces a CPU limit in CFS periods of 100 ms. A container counts as throttled if it reached its limit in at least
// throttledPeriods of them within any throttledWindow.
const (
	throttledPeriods = 5
	throttledWindow  = 5 * time.Second
)

// judgePod completes the record of a pod from its journal, and adds the findings about the pod and its containers.
// measuredFrom is the time from which on the run's results were measured, and failed says that the run did not reach its end.
func (w *watcher) judgePod(m *member, out *results.Pod, measuredFrom time.Time, failed bool) {
	out.Deleted = !slices.Contains(w.current, m)
	if out.Deleted {
		w.record.AddFinding(manifest.Exit, "pod %s was deleted during the run; only its streamed logs and samples are kept", m.name)
	}
	if m.rewritten {
		w.record.AddFinding(manifest.Data, "pod %s: %s was overwritten or renamed, so samples are missing; only append to the file", m.name,
			sidecar.MetricsFile)
	}
	w.noteRepeatedBarriers(m)
	if !failed {
		w.noteEmptyScrapes(m, out)
		w.judgeJob(m, out)
	}
	for _, e := range m.entries {
		if e.Unflushed != "" {
			w.record.AddFinding(manifest.Data, "pod %s: %.64s in container %s was killed, and was not seen to write to %s line by line, "+
				"so any samples in its buffer are lost; flush each line, or flush and exit on SIGTERM",
				m.name, e.Unflushed, e.Container, sidecar.MetricsFile)
		}
		if e.TCP != nil {
			out.TCP = e.TCP
		}
		if e.Problem != "" && len(out.Skipped) < MaxWarnings {
			problem := strings.TrimPrefix("container "+e.Container+": "+e.Problem, "container : ") // an entry may name no container
			out.Skipped = append(out.Skipped, problem)
		}
	}
	w.noteOtherTCP(m, out.TCP)
	for i := range out.Containers {
		c := &out.Containers[i]
		stopped := w.judgeContainer(m, c, measuredFrom)
		ended := stopped || m.pod.Container(c.Name).State.Terminated != nil
		out.Running = out.Running || !ended
		if w.Experiment.Sidecar && slices.Contains(m.workload.Unsupervised, c.Name) {
			w.record.Note("container %s of %s is not supervised: its CPU throttling is unknown, it was not stopped before its files were collected, "+
				"and its log may have been rotated; a supervisor needs %s", c.Name, m.workload.Name, manifest.ToSupervise)
		}
	}
}

// judgeJob adds a finding if spec.duration has cut off a pod that is meant to finish. Its results then lack the slowest
// operations. A pod that an event keeps down is not meant to finish.
func (w *watcher) judgeJob(m *member, out *results.Pod) {
	_, keptDown := w.timeline.Idle(m.identity, w.end)
	if !m.workload.Finishes || !w.Experiment.HasFixedLength() || keptDown || out.Deleted {
		return
	}
	for _, c := range out.Containers {
		exited := slices.ContainsFunc(m.entries, func(e sidecar.Entry) bool { return e.Container == c.Name && e.Exit != nil })
		if !exited && m.pod.Container(c.Name).State.Terminated == nil {
			w.record.AddFinding(manifest.Data, "pod %s did not finish within spec.duration, and was cut off; raise the duration, "+
				"or make a program that never ends a StatefulSet", m.name)
		}
	}
}

// noteEmptyScrapes notes each endpoint of a pod that gave no sample at all, and each other scraped metric of which no pod gave a sample.
func (w *watcher) noteEmptyScrapes(m *member, out *results.Pod) {
	for _, s := range m.workload.Scrapes {
		names := slices.Sorted(maps.Keys(s.Metrics))
		if !slices.ContainsFunc(names, m.hasSample) {
			out.Skipped = append(out.Skipped, fmt.Sprintf("port %d, path %s gave no sample; check both, and the names of the metrics", s.Port, s.Path))
			continue
		}
		for _, name := range names {
			if !slices.ContainsFunc(w.members, func(other *member) bool { return other.hasSample(name) }) {
				w.record.Note("no pod gave a sample of %s; check its name and labels. A histogram or summary also needs new observations", s.Metrics[name])
			}
		}
	}
}

// noteOtherTCP notes the TCP sysctls in which a pod differed from the defaults of spec.tcp. observed comes from the pod's journal.
// A kubelet may refuse sysctls, so a pod on a cluster gets only the sysctls that the experiment file sets explicitly.
// For the other sysctls, the pod has the values of its node.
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

// noteRepeatedBarriers notes a barrier that a program has called in a loop, but without the number of a new round.
// That round has been released already, so the later calls return at once, and the pods do not wait for each other.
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
		programs := len(m.workload.Commands) + len(m.workload.Unsupervised) // each may call the barrier once in a round
		if calls[c] > programs {
			w.record.Note("%s called the barrier %s again, and did not wait; number the rounds, as in: barrier %[2]s 2", m.workload.Name, e.Barrier)
		}
	}
}

// judgeContainer adds the findings from a container's journal: OOM kills, unplanned exits, and CPU throttling since
// measuredFrom. It reports whether the supervisor stopped the program at the end of the run, and the program exited with 0.
func (w *watcher) judgeContainer(m *member, c *results.Container, measuredFrom time.Time) (stopped bool) {
	var window []sidecar.Entry // the entries with throttling in the last throttledWindow
	sum := 0                   // the throttled periods in window
	worst := 0                 // the highest sum
	for _, e := range m.entries {
		if e.Container != c.Name {
			continue
		}
		if e.Stopped != nil && *e.Stopped == 0 {
			stopped = true
		}
		if e.Time.After(w.end) { // what happens while the programs are stopped is no fault of the run
			continue
		}
		at := e.Time.Sub(cmp.Or(w.start, w.began)).Seconds()
		if e.OOMKills > 0 {
			w.record.AddFinding(manifest.Exit, "pod %s: container %s had an OOM kill at %.0f s; raise its memory limit of %s", m.name, c.Name, at,
				c.Limits["memory"])
		} else if w.isUnreportedExit(m, c, e) {
			w.record.AddFinding(manifest.Exit, "pod %s: container %s exited with code %d at %.0f s", m.name, c.Name, *e.Exit, at)
		}
		if e.Throttled > 0 && !e.Time.Before(measuredFrom) {
			window = append(window, e)
			sum += e.Throttled
			for e.Time.Sub(window[0].Time) >= throttledWindow {
				sum -= window[0].Throttled
				window = window[1:]
			}
			c.ThrottledPeriods += e.Throttled
			worst = max(worst, sum)
		}
	}
	if worst >= throttledPeriods {
		w.record.AddFinding(manifest.Throttling, "pod %s: container %s was throttled in %d periods of 100 ms; raise its CPU limit of %s", m.name,
			c.Name, c.ThrottledPeriods, c.Limits["cpu"])
	}
	return stopped
}

// isUnreportedExit reports whether a journal entry is an unplanned exit on the timeline that no other warning covers.
// A restart of the container, a failure of the run and the deletion of the pod each have their own warning.
func (w *watcher) isUnreportedExit(m *member, c *results.Container, e sidecar.Entry) bool {
	if e.Exit == nil || e.Time.Before(w.start) {
		return false
	}
	planned := *e.Exit == 0 && m.workload.Finishes
	covered := c.Restarts != c.EarlyRestarts || w.record.Failure != "" || !slices.Contains(w.current, m)
	return !planned && !covered
}
