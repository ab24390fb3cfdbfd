package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
)

// watcher creates the objects of one run, and follows its pods to the end.
type watcher struct {
	*Runner
	run      *manifest.Run
	selector string

	pods         []kubeobj.Pod // in the order of the file, and of their indexes
	began        time.Time
	ready, ended time.Duration // since began; 0: not yet
	peers        string        // the pods that have been told of each other
	hasPlanet    bool
	reported     map[string]bool
}

// snapshot is the state of the pods at one time.
type snapshot struct {
	pods []kubeobj.Pod
	at   time.Time
}

func newWatcher(r *Runner, run *manifest.Run) *watcher {
	return &watcher{Runner: r, run: run, selector: manifest.IDLabel + "=" + r.Directory.State.ID, reported: map[string]bool{}}
}

// createAndWait returns when every pod has finished or is ready, and the experiment's duration has passed after that.
func (w *watcher) createAndWait(ctx context.Context) error {
	timedOut := errors.New("timeout")
	ctx, cancel := context.WithTimeoutCause(ctx, w.Experiment.Timeout+w.Experiment.Duration, timedOut)
	ctx, abort := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	snapshots := make(chan snapshot, 1)
	watching.Go(func() { abort(w.watch(ctx, snapshots)) })

	old, _ := w.Client.Warnings(ctx) // events only explain, so a user may lack the right to list them
	for _, e := range old {
		w.reported[e.Metadata.UID] = true
	}
	err := w.Client.Create(ctx, w.run.SupportList())
	if err == nil && !w.Experiment.Sidecar {
		err = w.createPlanet(ctx)
	}
	if err == nil {
		w.began = time.Now()
		err = w.Client.Create(ctx, w.run.WorkloadList())
	}
	if err == nil {
		err = w.wait(ctx, snapshots)
	}
	if errors.Is(err, timedOut) {
		return cli.Hint(fmt.Errorf("not done after %v: %s", w.Experiment.Timeout, w.count()), "if the run needs longer, raise spec.timeout")
	}
	return err
}

// maxRefusals is how many watches in a row, a second apart, may be refused before the credentials count as invalid.
const maxRefusals = 30

// watch keeps the latest state in snapshots until ctx ends or the credentials are invalid, and returns the cause.
// It outlasts restarts of the API server.
func (w *watcher) watch(ctx context.Context, snapshots chan snapshot) error {
	for failed, refusals := false, 0; ctx.Err() == nil; {
		err := w.Client.WatchPods(ctx, w.selector, func(pods map[string]kubeobj.Pod) {
			select {
			case <-snapshots:
			default:
			}
			snapshots <- snapshot{slices.Collect(maps.Values(pods)), time.Now()}
		})
		if refusals++; !errors.Is(err, kubeobj.ErrUnauthorized) {
			refusals = 0
		} else if refusals > maxRefusals {
			return err
		}
		if err != nil && ctx.Err() == nil && !failed {
			w.printf("  warning: timings may be too long, because the watch of the pods failed: %v", err)
			failed = true
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
	return context.Cause(ctx)
}

func (w *watcher) wait(ctx context.Context, snapshots <-chan snapshot) error {
	ticker := time.NewTicker(5 * time.Second)
	defer ticker.Stop()
	var end <-chan time.Time
	var shown count
	// At the end, a pod may be missing that is being replaced, or that a restarted watch has not listed yet.
	for over := false; !over || w.count().ready < w.run.Pods(); {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-end:
			w.ended, over = w.ended+w.Experiment.Duration, true
		case <-ticker.C:
			if c := w.count(); c != shown {
				shown = c
				w.printf("  %s", c)
			} else if w.ready == 0 {
				w.explain(ctx)
			}
		case s := <-snapshots:
			if err := w.update(s); err != nil {
				return err
			}
			if w.ended != 0 && end == nil {
				end = time.After(w.Experiment.Duration)
			}
		}
		w.publishPeers(ctx)
		if w.allWaiting() {
			if err := w.createPlanet(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// allWaiting reports whether every pod has started its first container and been told its peers. The Planet is created
// only then, so that its timeline does not run while the kubelets are still setting up the pods.
func (w *watcher) allWaiting() bool {
	return w.peers != "" && !slices.ContainsFunc(w.pods, func(p kubeobj.Pod) bool {
		s := p.Container(manifest.WaitContainer).State
		return s.Running == nil && s.Terminated == nil
	})
}

func (w *watcher) createPlanet(ctx context.Context) error {
	if w.hasPlanet || w.run.Planet == nil {
		return nil
	}
	w.hasPlanet = true
	return w.Client.Create(ctx, w.run.PlanetList())
}

func (w *watcher) workload(p kubeobj.Pod) int {
	return slices.IndexFunc(w.run.Workloads, func(wl manifest.Workload) bool { return wl.Name == p.Metadata.Annotations[manifest.WorkloadAnnotation] })
}

// indexOf returns a pod's index in its Job or StatefulSet, or -1.
func indexOf(p kubeobj.Pod) int {
	i, err := strconv.Atoi(cmp.Or(p.Metadata.Annotations["batch.kubernetes.io/job-completion-index"], p.Metadata.Labels["apps.kubernetes.io/pod-index"]))
	if err != nil {
		return -1
	}
	return i
}

func (w *watcher) update(s snapshot) error {
	w.pods = slices.DeleteFunc(s.pods, func(p kubeobj.Pod) bool { return w.workload(p) < 0 })
	slices.SortFunc(w.pods, func(a, b kubeobj.Pod) int {
		return cmp.Or(w.workload(a)-w.workload(b), indexOf(a)-indexOf(b), cmp.Compare(a.Metadata.Name, b.Metadata.Name))
	})
	for _, p := range w.pods {
		if err := w.failure(p); err != nil {
			return fmt.Errorf("pod %s: %w", p.Metadata.Name, err)
		}
	}
	c, took := w.count(), max(time.Nanosecond, s.at.Sub(w.began))
	if c.ready >= c.want {
		w.ready = cmp.Or(w.ready, took)
	}
	if c.ready >= c.want && c.finished >= c.wantFinished {
		w.ended = cmp.Or(w.ended, took)
	}
	return nil
}

// failure returns why a pod will never be done.
func (w *watcher) failure(p kubeobj.Pod) error {
	for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
		if t := s.State.Terminated; t != nil && t.ExitCode != 0 && p.Spec.RestartPolicy == "Never" {
			return fmt.Errorf("container %s exited with code %d (%s)", s.Name, t.ExitCode, t.Reason)
		}
		if waiting := s.State.Waiting; waiting != nil && slices.Contains([]string{"ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"}, waiting.Reason) {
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

// count is the progress of a run. A pod that has finished counts as ready.
type count struct{ want, created, ready, wantFinished, finished int }

func (c count) String() string {
	s := fmt.Sprintf("pods: %d/%d created, %d ready", c.created, c.want, c.ready)
	if c.wantFinished > 0 {
		s += fmt.Sprintf(", %d/%d finished", c.finished, c.wantFinished)
	}
	return s
}

func (w *watcher) count() count {
	c := count{want: w.run.Pods(), created: len(w.pods)}
	for _, wl := range w.run.Workloads {
		if wl.Finishes {
			c.wantFinished += wl.Pods
		}
	}
	for _, p := range w.pods {
		finished := w.run.Workloads[w.workload(p)].Finishes && !slices.ContainsFunc(p.Spec.Containers, func(c kubeobj.Container) bool {
			s := p.Container(c.Name)
			if c.Name == manifest.SidecarContainer {
				return s.State.Running == nil
			}
			return s.State.Terminated == nil || s.State.Terminated.ExitCode != 0
		})
		if finished {
			c.finished++
		}
		if finished || p.Ready() {
			c.ready++
		}
	}
	return c
}

// publishPeers tells the pods each other's addresses, once all have one. planet-wait waits for that.
func (w *watcher) publishPeers(ctx context.Context) {
	var peers, published strings.Builder
	for _, p := range w.pods {
		if !p.Status.PodIP.IsValid() {
			return
		}
		fmt.Fprintln(&peers, p.Metadata.Name, p.Status.PodIP)
		fmt.Fprintln(&published, p.Metadata.UID, p.Status.PodIP) // a new pod may have the name and address of the old one
	}
	if !w.Experiment.Sidecar || len(w.pods) < w.run.Pods() || published.String() == w.peers {
		return
	}
	if err := w.Client.Run(ctx, nil, io.Discard, "annotate", "pods", "--selector="+w.selector, "--overwrite", manifest.PeersAnnotation+"="+peers.String()); err != nil {
		w.warnOnce(ctx, "annotate the pods: "+err.Error()) // the next change or tick tries again
		return
	}
	w.peers = published.String()
}

// explain prints why the pods do not start: a quota, Pod Security, the scheduler, or the Planet.
func (w *watcher) explain(ctx context.Context) {
	events, _ := w.Client.Warnings(ctx)
	for _, e := range events {
		ours := slices.ContainsFunc(w.run.Workloads, func(wl manifest.Workload) bool {
			_, name, _ := strings.Cut(wl.Name, "/")
			return strings.HasPrefix(e.InvolvedObject.Name+"-", name+"-")
		})
		if ours && !w.reported[e.Metadata.UID] {
			w.reported[e.Metadata.UID] = true
			w.warnOnce(ctx, e.InvolvedObject.Kind+"/"+e.InvolvedObject.Name+": "+e.Message)
		}
	}
	if !w.hasPlanet {
		return
	}
	if p, err := w.Client.Planet(ctx, w.run.Planet.Metadata.Name); err == nil && p.Status.State != planetapi.Active {
		w.warnOnce(ctx, "the Planet is "+cmp.Or(string(p.Status.State), "without a status; is planet-controller running?")+" "+p.Status.Message)
	}
}

func (w *watcher) warnOnce(ctx context.Context, message string) {
	if !w.reported[message] && ctx.Err() == nil {
		w.reported[message] = true
		w.printf("  warning: %s", message)
	}
}
