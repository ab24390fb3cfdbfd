package runner

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// workloadIndex returns the index of a pod's workload in the run's Workloads, or -1.
func (w *watcher) workloadIndex(p kubeobj.Pod) int {
	name := p.Metadata.Annotations[manifest.WorkloadAnnotation]
	return slices.IndexFunc(w.run.Workloads, func(wl manifest.Workload) bool { return wl.Name == name })
}

// indexOf returns a pod's index in its Job or StatefulSet, or -1.
func indexOf(p kubeobj.Pod) int {
	i, err := strconv.Atoi(cmp.Or(p.Metadata.Annotations["batch.kubernetes.io/job-completion-index"], p.Metadata.Labels["apps.kubernetes.io/pod-index"]))
	if err != nil {
		return -1
	}
	return i
}

// member returns the member for the pod with a UID, or nil.
func (w *watcher) member(uid string) *member {
	if i := slices.IndexFunc(w.members, func(m *member) bool { return m.uid == uid }); i >= 0 {
		return w.members[i]
	}
	return nil
}

// update sets w.current from the list of the pods that exist, and adds a member for each new pod.
// It sorts the pods by workload and index, because the same seed must choose the same pods for an event in every run.
func (w *watcher) update(pods []kubeobj.Pod) {
	order := func(a, b kubeobj.Pod) int {
		return cmp.Or(w.workloadIndex(a)-w.workloadIndex(b), indexOf(a)-indexOf(b), cmp.Compare(a.Metadata.Name, b.Metadata.Name))
	}
	pods = slices.DeleteFunc(pods, func(p kubeobj.Pod) bool { return w.workloadIndex(p) < 0 })
	slices.SortFunc(pods, order)
	w.current, w.updated = nil, time.Now()
	exists := map[*member]bool{}
	for _, p := range pods {
		m := w.member(p.Metadata.UID)
		if m == nil {
			name := p.Metadata.Name
			for n := 2; w.logged[name] != ""; n++ { // an earlier pod has had this name
				name = fmt.Sprint(p.Metadata.Name, "_", n)
			}
			files, err := w.files.Pod(name)
			if err != nil {
				w.writeErr = cmp.Or(w.writeErr, err)
				continue
			}
			m = newMember(p, name, w.run, w.run.Workloads[w.workloadIndex(p)], files)
			m.replacement = w.ready != 0
			w.members = append(w.members, m)
		}
		m.observe(p)
		w.current = append(w.current, m)
		exists[m] = true
		w.log(m.name, summarise(p))
	}
	// A stream can connect only to a pod that exists and whose sidecar runs.
	for _, m := range w.members {
		m.present.Store(exists[m] && m.pod.Container(manifest.SidecarContainer).State.Running != nil)
	}
	slices.SortStableFunc(w.members, func(a, b *member) int { return order(a.pod, b.pod) })
}

// summarise returns the state of a pod as a line for cluster.log.
func summarise(p kubeobj.Pod) string {
	text := fmt.Appendf(nil, "%s on %s, ready %t", p.Status.Phase, cmp.Or(p.Spec.NodeName, "no node"), p.Ready())
	for _, s := range p.Status.ContainerStatuses {
		if t := cmp.Or(s.State.Terminated, s.LastState.Terminated); t != nil {
			text = fmt.Appendf(text, ", container %s: %d restarts, last exit %s (%d)", s.Name, s.RestartCount, t.Reason, t.ExitCode)
		}
	}
	return string(text)
}

// log adds a new state of an object to the run's cluster.log.
func (w *watcher) log(object, state string) {
	if w.logged[object] != state {
		w.logged[object] = state
		line := fmt.Sprintln(w.now().UTC().Format("2006-01-02T15:04:05.000Z"), object+":", cli.Plain(state))
		w.writeErr = cmp.Or(w.writeErr, w.files.Append("cluster.log", []byte(line)))
	}
}

// podFailure returns why a pod can never become ready or finish, or nil if the pod still can.
func (w *watcher) podFailure(p kubeobj.Pod) error {
	for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
		t, waiting := s.State.Terminated, s.State.Waiting
		crashed := t != nil && t.ExitCode != 0
		if crashed && p.Spec.RestartPolicy == "Never" {
			return fmt.Errorf("container %s exited with code %d (%s)", s.Name, t.ExitCode, t.Reason)
		}
		lacksImage := waiting != nil && slices.Contains([]string{"ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"}, waiting.Reason)
		if lacksImage {
			err := fmt.Errorf("container %s: %s: %s", s.Name, waiting.Reason, waiting.Message)
			if w.pinned() {
				err = cli.Hint(err, unpinnedHint)
			}
			return err
		}
	}
	if p.Status.Phase == "Failed" {
		return fmt.Errorf("failed: %s %s", p.Status.Reason, p.Status.Message)
	}
	return nil
}

// count is the progress of a run, in pods. want is the number of all pods, and wantFinished of the pods that should exit.
// A pod that has finished, or that an event keeps down or paused, counts as ready.
type count struct{ want, created, ready, wantFinished, finished int }

func (c count) String() string {
	s := fmt.Sprintf("pods: %d/%d created, %d ready", c.created, c.want, c.ready)
	if c.wantFinished > 0 {
		s += fmt.Sprintf(", %d/%d finished", c.finished, c.wantFinished)
	}
	return s
}

// count returns the progress of the run. A Job's pod that an event has stopped permanently counts as finished.
func (w *watcher) count() count {
	c := count{want: w.run.Pods(), created: len(w.current)}
	for _, wl := range w.run.Workloads {
		if wl.Finishes {
			c.wantFinished += wl.Pods
		}
	}
	for _, m := range w.current {
		idle, permanently := w.timeline.Idle(m.identity, w.now())
		finished := m.finished()
		stoppedJob := permanently && m.workload.Finishes
		if finished || stoppedJob {
			c.finished++
		}
		idleByEvent := idle && m.present.Load()
		leftForUser := w.byHand != nil && m.isDown() // Up does not wait for a pod that has crashed
		if finished || m.pod.Ready() || idleByEvent || leftForUser {
			c.ready++
		}
	}
	return c
}
