package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

// watcher creates the objects of one run, and follows and records its pods to the end.
type watcher struct {
	*Runner
	run          *manifest.Run
	record       *results.Record
	files        *results.Files
	objects      backend.Run
	instrumented bool

	members      []*member // all pods that the run has had
	current      []*member // those that exist, in the order of the file and of their indexes
	updated      time.Time // when current last changed
	began        time.Time
	ready, ended time.Duration // since began; 0: not yet
	peers        string        // the pods that have been told of each other
	refused      time.Time     // when that last failed
	reported     map[string]bool
	logged       map[string]string // the last line of each object in cluster.log
	writeErr     error
	crashes      map[crash]bool // that have been printed

	planet      planetState
	timeline    *timeline.Timeline
	ahead       time.Duration // of the nodes' clocks
	start, end  time.Time     // of the timeline, by the nodes' clocks
	issued      []issued
	stopwatches map[stopwatchKey]*results.Stopwatch
	unchecked   []timeline.Step // partitions whose pods were chosen by a metric, and whose time has not come

	byHand     *byHand            // nil in a run that is measured
	captures   map[*member]func() // each function stops the capture
	background sync.WaitGroup
}

// snapshot is the state of watched objects at one time.
type snapshot[T []kubeobj.Pod | planetapi.Planet] struct {
	state T
	at    time.Time
}

// failure is why a run did not reach its end. Other runs may still succeed.
type failure struct{ error }

func (f failure) Unwrap() error { return f.error }

func newWatcher(r *Runner, objects backend.Run, run *manifest.Run, record *results.Record, files *results.Files,
	line *timeline.Timeline) *watcher {
	return &watcher{
		Runner: r, run: run, record: record, files: files, objects: objects, instrumented: r.instruments(),
		crashes: map[crash]bool{}, stopwatches: map[stopwatchKey]*results.Stopwatch{},
		captures: map[*member]func(){},
		reported: map[string]bool{}, logged: map[string]string{}, planet: planetState{network: objects, run: run, record: record}, timeline: line,
	}
}

var errTimeout = errors.New("timeout")

// createAndWait returns when the pods have been ready, all that finish have done so, and the experiment's duration has
// passed after that. The streams of the pods go on until streams ends.
func (w *watcher) createAndWait(streams context.Context) error {
	limit := w.Experiment.Timeout + w.Experiment.Duration
	if w.byHand != nil {
		limit = math.MaxInt64
	}
	defer w.stopCaptures()
	ctx, cancel := context.WithTimeoutCause(streams, limit, errTimeout)
	ctx, abort := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	// Only the latest state of the pods matters, but every state of the Planet does.
	pods, planets := make(chan snapshot[[]kubeobj.Pod], 1), make(chan snapshot[planetapi.Planet], 64)
	watching.Go(func() {
		abort(w.watch(ctx, func() error {
			return w.objects.WatchPods(ctx, func(all []kubeobj.Pod) {
				select {
				case <-pods:
				default:
				}
				pods <- snapshot[[]kubeobj.Pod]{all, time.Now()}
			})
		}))
	})
	watching.Go(func() {
		if err := w.objects.Schedule(ctx); err != nil {
			abort(err)
		}
	})
	if w.run.Planet != nil {
		watching.Go(func() {
			abort(w.watch(ctx, func() error {
				return w.objects.WatchPlanet(ctx, func(p planetapi.Planet) {
					select {
					case planets <- snapshot[planetapi.Planet]{p, time.Now()}:
					case <-ctx.Done():
					}
				})
			}))
		})
	}

	old, _ := w.objects.Warnings(ctx) // events only explain, so a user may lack the right to list them
	for _, e := range old {
		w.reported[e.Metadata.UID] = true
	}
	err := w.objects.CreateSupport(ctx)
	if err == nil && !w.Experiment.Sidecar {
		err = w.planet.create(ctx)
	}
	if w.began = time.Now(); err == nil {
		err = w.objects.CreateWorkloads(ctx)
	}
	if err == nil {
		err = w.wait(ctx, streams, pods, planets)
	}
	if errors.Is(err, errTimeout) {
		hint := "if the run needs longer, raise spec.timeout"
		if w.ready == 0 && slices.ContainsFunc(w.current, func(m *member) bool { return m.pod.Spec.NodeName == "" }) {
			hint = "some pods fit on no node; the warnings above have the scheduler's reasons"
		} else if len(w.openBarriers()) > 0 {
			hint = "check that enough running pods call the barrier; " + hint
		} else if w.ready != 0 {
			hint += "; if a Job's program never exits, set spec.duration, with apiVersion " + manifest.APIVersion
		}
		return failure{cli.Hint(fmt.Errorf("not done after %v: %s", w.Experiment.Timeout, w.describeProgress()), hint)}
	}
	return err
}

// maxRefusals is how many watches in a row, a second apart, may be refused before the credentials count as invalid.
const maxRefusals = 30

// watch repeats a watch until ctx ends or the credentials are invalid, and returns the cause. It outlasts restarts of
// the API server.
func (w *watcher) watch(ctx context.Context, once func() error) error {
	for failed, refusals := false, 0; ctx.Err() == nil; {
		err := once()
		if refusals++; !errors.Is(err, kubeobj.ErrUnauthorized) {
			refusals = 0
		} else if refusals > maxRefusals {
			return err
		}
		if err != nil && ctx.Err() == nil && !failed {
			w.printf("  warning: timings may be too long, because a watch failed: %v", err)
			failed = true
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
	return context.Cause(ctx)
}

func (w *watcher) wait(ctx, streams context.Context, pods <-chan snapshot[[]kubeobj.Pod], planets <-chan snapshot[planetapi.Planet]) error {
	progress, step := time.Tick(5*time.Second), time.Tick(map[bool]time.Duration{true: 100 * time.Millisecond}[w.Experiment.Judged])
	var end <-chan time.Time
	var shown count
	elapsed := time.Tick(15 * time.Second)
	for {
		at := time.Time{}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-end:
			w.ended += w.Experiment.Duration
			return w.writeErr
		case <-step:
		case <-w.nextChoice():
		case f := <-w.firings():
			w.fire(ctx, f)
		case <-elapsed:
			w.printElapsed()
		case <-progress:
			w.reportStreams(ctx)
			if c := w.count(); c != shown {
				shown = c
				w.printf("  %s", c)
			} else if w.ready == 0 {
				w.explain(ctx)
			}
		case s := <-planets:
			w.log("Planet", w.planet.observe(s.state, s.at.Add(w.ahead)))
		case s := <-pods:
			w.update(s.state)
			at = s.at
		}
		c, took := w.count(), max(time.Nanosecond, cmp.Or(at, time.Now()).Sub(w.began))
		if c.ready >= c.want {
			w.ready = cmp.Or(w.ready, took)
		}
		if err := cmp.Or(w.writeErr, w.attend(ctx, streams), w.advance(ctx)); err != nil {
			return err
		}
		if w.byHand != nil {
			if err := w.attendUser(); err != nil {
				return err
			}
			continue
		}
		// Without Jobs to wait for, the duration counts from the start of the timeline.
		waitsForJobs := c.finished < c.wantFinished && !w.Experiment.HasFixedLength()
		if w.ready != 0 && !waitsForJobs && end == nil && (!w.Experiment.Judged || !w.start.IsZero()) {
			w.ended, end = took, time.After(w.Experiment.Duration+max(0, w.start.Sub(w.now())))
		}
	}
}

// printElapsed shows the progress of a long run, in which the number of ready pods no longer changes.
func (w *watcher) printElapsed() {
	elapsed := time.Since(w.began)
	switch {
	case w.byHand != nil:
	case w.ended != 0:
		w.printf("  running for %v, about %v left", elapsed.Round(time.Second), max(0, w.ended+w.Experiment.Duration-elapsed).Round(time.Second))
	case w.ready != 0:
		w.printf("  running for %v; %s", elapsed.Round(time.Second), w.describeProgress())
	}
}

func (w *watcher) openBarriers() []string {
	return append(w.timeline.Waiting(w.states()), w.timeline.WaitingInRounds(w.states())...)
}

func (w *watcher) describeProgress() string {
	return strings.Join(append([]string{w.count().String()}, w.openBarriers()...), "; ")
}

// attend does what the state of the pods calls for.
func (w *watcher) attend(ctx, streams context.Context) error {
	for i, m := range w.current {
		if w.instrumented && m.streamed == nil && i < w.Streams && m.present.Load() {
			m.order(func(c *sidecar.Control) { c.Held, c.Barriers = w.run.Plan.Holds(m.place), w.barriers() })
			m.streamed = make(chan error, 1)
			w.background.Go(func() { m.streamed <- m.stream(streams, w.objects) })
		}
		inspected := w.byHand != nil && (w.byHand.ready == nil || m.hasStarted()) // the user wants to look at a crash
		if err := cmp.Or(w.failure(m.pod), w.reportCrashes(ctx, m)); err != nil && !inspected {
			return failure{fmt.Errorf("pod %s: %w", m.podName, err)}
		}
	}
	if err := w.startCaptures(); err != nil {
		return err
	}
	w.publishPeers(ctx)
	// The Planet is created only when every pod has started its first container and been told its peers, so that the
	// timeline of an experiment of version v1alpha1 does not run while the kubelets are still setting up the pods.
	starting := slices.ContainsFunc(w.current, func(m *member) bool {
		s := m.pod.Container(manifest.WaitContainer).State
		return s.Running == nil && s.Terminated == nil
	})
	if w.peers == "" || starting {
		return nil
	}
	return w.planet.create(ctx)
}

// publishPeers tells the pods each other's addresses, once all have one. planet-wait waits for that.
func (w *watcher) publishPeers(ctx context.Context) {
	var peers, published strings.Builder
	for _, m := range w.current {
		p := m.pod
		if !p.Status.PodIP.IsValid() {
			return
		}
		fmt.Fprintln(&peers, p.Metadata.Name, p.Status.PodIP)
		fmt.Fprintln(&published, p.Metadata.UID, p.Status.PodIP) // a new pod may have the name and address of the old one
	}
	if !w.Experiment.Sidecar || len(w.current) < w.run.Pods() || published.String() == w.peers || time.Since(w.refused) < time.Second {
		return
	}
	if err := w.objects.SetPeers(ctx, peers.String()); err != nil {
		w.warnOnce(ctx, err.Error())
		w.refused = time.Now() // a later change or tick tries again
		return
	}
	w.peers = published.String()
}

// planetStartUp is how long a busy cluster may need to put a Planet into effect.
const planetStartUp = 30 * time.Second

// explain prints why the pods do not start: a quota, Pod Security, the scheduler, or the Planet.
func (w *watcher) explain(ctx context.Context) {
	events, _ := w.objects.Warnings(ctx)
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
	if s := w.planet.status; w.planet.created && s.State != planetapi.Active && (s.State == planetapi.Degraded || time.Since(w.planet.createdAt) > planetStartUp) {
		w.warnOnce(ctx, "the Planet is "+cmp.Or(string(s.State), "without a status; is planet-controller running?")+" "+s.Message)
	}
}

// reportStreams prints why a stream has broken, for the first such pod.
func (w *watcher) reportStreams(ctx context.Context) {
	for _, m := range w.current {
		m.mu.Lock()
		err := m.broken
		m.mu.Unlock()
		if err != nil {
			w.warnOnce(ctx, fmt.Sprintf("the stream from pod %s broke, and is started again: %v", m.podName, err))
			return
		}
	}
}

func (w *watcher) warnOnce(ctx context.Context, message string) {
	if !w.reported[message] && ctx.Err() == nil {
		w.reported[message] = true
		w.printf("  warning: %s", message)
	}
}
