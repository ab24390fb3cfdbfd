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
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// A run goes through these stages:
//  1. createAndWait creates the objects. Each pod waits in its first init container.
//  2. Once all pods have an address, attend tells them their peers, and creates the Planet. The programs then start.
//  3. Once all pods are ready and the Planet is in effect, advance starts the timeline, and then issues its steps.
//  4. wait returns when the Jobs have finished and the experiment's Duration has passed.
//
// Without the sidecar, the pods do not wait, and the Planet is created before them.

// watcher creates the objects of one run, and follows and records its pods to the end.
// Its state belongs to the goroutine that calls createAndWait and then collect; the watches reach it through channels.
type watcher struct {
	*Runner
	run     *manifest.Run
	record  *results.Record
	files   *results.Files // the directory of the run
	objects backend.Run    // the run's objects on the back end

	members []*member // all pods that the run has had
	current []*member // the pods that exist, in the order of the file and of their indexes
	updated time.Time // when current last changed
	began   time.Time // when the workloads were created, by this machine's clock
	// ready is the time from began until all pods were ready, and is 0 before that.
	// ended is 0 while the run waits for its pods or Jobs. It then becomes the time from began to the end of that wait.
	// When the experiment's Duration has passed too, wait adds the Duration, which gives the length of the whole run.
	ready, ended  time.Duration
	peers         string            // the UIDs and addresses of the pods that have been told of each other
	peersFailedAt time.Time         // when publishPeers last failed
	reported      map[string]bool   // the warnings that have been printed, and the UIDs of Kubernetes events that are old or printed
	logged        map[string]string // the last line of each object in cluster.log
	writeErr      error             // the first error from files, which ends the run
	crashes       map[crash]bool    // the crashes that have been printed

	planet      planetState
	timeline    *timeline.Timeline
	ahead       time.Duration // by how much the nodes' clocks are ahead of this machine's clock
	start, end  time.Time     // the start and the end of the timeline, by the nodes' clocks; zero until known
	issued      []issued      // the steps that have been handed to the cluster
	stopwatches map[stopwatchKey]*results.Stopwatch
	unchecked   []timeline.Step // for checkChoices: partitions whose pods were chosen by a metric, and whose time has not come

	byHand     *byHand            // set by Up; nil in a run that is measured
	captures   map[*member]func() // the function that stops each pod's packet capture
	background sync.WaitGroup     // the goroutines of the streams, of the captures and of printCrash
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
		Runner: r, run: run, record: record, files: files, objects: objects,
		crashes: map[crash]bool{}, stopwatches: map[stopwatchKey]*results.Stopwatch{},
		captures: map[*member]func(){},
		reported: map[string]bool{}, logged: map[string]string{}, planet: planetState{network: objects, run: run, record: record}, timeline: line,
	}
}

var errTimeout = errors.New("timeout")

// createAndWait creates the objects of the run, and returns when the run has reached its end, as wait defines it.
// A timeout, or a pod that cannot go on, gives an error of the type failure.
// The streams of the pods outlast the call, and go on until the context streams ends.
func (w *watcher) createAndWait(streams context.Context) error {
	limit := w.Experiment.Timeout + w.Experiment.Duration
	if w.byHand != nil {
		limit = math.MaxInt64 // the user ends the run
	}
	defer w.stopCaptures()
	ctx, cancel := context.WithTimeoutCause(streams, limit, errTimeout)
	ctx, abort := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	pods, planets := w.startWatches(ctx, abort, &watching)

	// The Kubernetes events that exist already belong to earlier runs, and are marked so that explain does not print them.
	// Such events only explain a delay, so it is no error if the user may not list them.
	old, _ := w.objects.Warnings(ctx)
	for _, e := range old {
		w.reported[e.Metadata.UID] = true
	}
	err := w.objects.CreateSupport(ctx)
	if err == nil && !w.Experiment.Sidecar { // with the sidecar, attend creates the Planet
		err = w.planet.create(ctx)
	}
	w.began = time.Now()
	if err == nil {
		err = w.objects.CreateWorkloads(ctx)
	}
	if err == nil {
		err = w.wait(ctx, streams, pods, planets)
	}
	if errors.Is(err, errTimeout) {
		hint := w.timeoutHint()
		return failure{cli.Hint(fmt.Errorf("not done after %v: %s", w.Experiment.Timeout, w.describeProgress()), hint)}
	}
	return err
}

// startWatches starts goroutines in watching that watch the pods and the Planet, and that schedule the pods.
// They run until ctx ends, and pass a fatal error to abort. The channels deliver the states that the watches see.
func (w *watcher) startWatches(ctx context.Context, abort context.CancelCauseFunc, watching *sync.WaitGroup) (
	<-chan snapshot[[]kubeobj.Pod], <-chan snapshot[planetapi.Planet]) {
	// Only the latest state of the pods matters, but every state of the Planet does.
	pods, planets := make(chan snapshot[[]kubeobj.Pod], 1), make(chan snapshot[planetapi.Planet], 64)
	sendPods := func(all []kubeobj.Pod) {
		select {
		case <-pods: // drops a state that has not been read
		default:
		}
		pods <- snapshot[[]kubeobj.Pod]{all, time.Now()}
	}
	sendPlanet := func(p planetapi.Planet) {
		select {
		case planets <- snapshot[planetapi.Planet]{p, time.Now()}:
		case <-ctx.Done():
		}
	}
	watching.Go(func() {
		abort(w.watch(ctx, func() error { return w.objects.WatchPods(ctx, sendPods) }))
	})
	watching.Go(func() {
		if err := w.objects.Schedule(ctx); err != nil {
			abort(err)
		}
	})
	if w.run.Planet != nil {
		watching.Go(func() {
			abort(w.watch(ctx, func() error { return w.objects.WatchPlanet(ctx, sendPlanet) }))
		})
	}
	return pods, planets
}

// timeoutHint returns what the user can do about a run that has reached its timeout.
func (w *watcher) timeoutHint() string {
	hint := "if the run needs longer, raise spec.timeout"
	if w.ready == 0 && slices.ContainsFunc(w.current, func(m *member) bool { return m.pod.Spec.NodeName == "" }) {
		hint = "some pods fit on no node; the warnings above have the scheduler's reasons"
	} else if len(w.openBarriers()) > 0 {
		hint = "check that enough running pods call the barrier; " + hint
	} else if w.ready != 0 {
		hint += "; if a Job's program never exits, set spec.duration, with apiVersion " + manifest.APIVersion
	}
	return hint
}

// maxRefusals is how many watches in a row, a second apart, may be refused before the credentials count as invalid.
const maxRefusals = 30

// watch calls once, which makes a single watch request, again and again, and so outlasts restarts of the API server.
// It returns the cause when ctx ends or the credentials are invalid.
func (w *watcher) watch(ctx context.Context, once func() error) error {
	warned, refusals := false, 0
	for ctx.Err() == nil {
		err := once()
		if errors.Is(err, kubeobj.ErrUnauthorized) {
			refusals++
		} else {
			refusals = 0
		}
		if refusals > maxRefusals {
			return err
		}
		if err != nil && ctx.Err() == nil && !warned {
			w.printf("  warning: timings may be too long, because a watch failed: %v", err)
			warned = true
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
	return context.Cause(ctx)
}

// wait is the loop of a run. After each change of the pods or the Planet, and after each tick, it attends to the pods
// and advances the timeline. It returns nil once the pods have been ready, the Jobs have finished, and the experiment's
// Duration has passed after that. A run of fixed length does not wait for its Jobs, and a run of Up ends only with an error.
func (w *watcher) wait(ctx, streams context.Context, pods <-chan snapshot[[]kubeobj.Pod], planets <-chan snapshot[planetapi.Planet]) error {
	progress := time.Tick(5 * time.Second)
	var step <-chan time.Time // drives the timeline
	if w.Experiment.Judged {
		step = time.Tick(100 * time.Millisecond)
	}
	var end <-chan time.Time // nil until the time of the end is known
	var shown count
	elapsed := time.Tick(15 * time.Second)
	for {
		var podsSeenAt time.Time // when the watch saw the pods, if their change has woken the loop
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-end:
			w.ended += w.Experiment.Duration
			return w.writeErr
		case <-step: // advance, below, does the work for these two cases
		case <-w.nextChoice():
		case f := <-w.firings():
			w.fire(ctx, f)
		case <-elapsed:
			w.printElapsed()
		case <-progress: // prints the numbers of pods if they have changed, or else why the start is stuck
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
			podsSeenAt = s.at
		}
		c := w.count()
		took := max(time.Nanosecond, cmp.Or(podsSeenAt, time.Now()).Sub(w.began)) // never 0, which means "not yet"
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
		waitsForTimeline := w.Experiment.Judged && w.start.IsZero()
		if end == nil && w.ready != 0 && !waitsForJobs && !waitsForTimeline {
			w.ended = took
			untilStart := max(0, w.start.Sub(w.now()))
			end = time.After(w.Experiment.Duration + untilStart)
		}
	}
}

// printElapsed shows the progress of a long run, in which the number of ready pods no longer changes.
func (w *watcher) printElapsed() {
	elapsed := time.Since(w.began)
	switch {
	case w.byHand != nil:
		// A run of Up has no planned end, and shows no progress.
	case w.ended != 0:
		w.printf("  running for %v, about %v left", elapsed.Round(time.Second), max(0, w.ended+w.Experiment.Duration-elapsed).Round(time.Second))
	case w.ready != 0:
		w.printf("  running for %v; %s", elapsed.Round(time.Second), w.describeProgress())
	}
}

// openBarriers describes each barrier that has not been released, and each later round in which pods wait.
func (w *watcher) openBarriers() []string {
	return append(w.timeline.Waiting(w.states()), w.timeline.WaitingInRounds(w.states())...)
}

func (w *watcher) describeProgress() string {
	return strings.Join(append([]string{w.count().String()}, w.openBarriers()...), "; ")
}

// attend does what the state of the pods calls for: it starts their streams and captures, publishes their addresses,
// and creates the Planet. It returns a failure if a pod cannot go on.
func (w *watcher) attend(ctx, streams context.Context) error {
	for i, m := range w.current {
		wantsStream := w.Experiment.Sidecar && i < w.Streams
		if wantsStream && m.streamed == nil && m.present.Load() {
			// The first message to the pod says whether its programs must wait for a start event.
			m.updateControl(func(c *sidecar.Control) {
				c.Held = w.run.Plan.StartsDown(m.identity)
				c.Barriers = w.barriers()
			})
			m.streamed = make(chan error, 1)
			w.background.Go(func() { m.streamed <- m.stream(streams, w.objects) })
		}
		// A crash normally fails the run. Up keeps running, so that the user can look at the pod.
		// Until Up has announced the pods as ready (byHand.ready is nil after that), a crash of an init container still fails Up.
		toleratesCrash := w.byHand != nil && (w.byHand.ready == nil || m.hasStarted())
		if err := cmp.Or(w.podFailure(m.pod), w.reportCrashes(ctx, m)); err != nil && !toleratesCrash {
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

// publishPeers tells the pods each other's addresses, once all pods exist and have an address, and again after each change.
// The init container planet-wait waits for those addresses.
func (w *watcher) publishPeers(ctx context.Context) {
	var peers strings.Builder     // the content of sidecar.PeersFile
	var published strings.Builder // the same with UIDs, to detect a change
	for _, m := range w.current {
		p := m.pod
		if !p.Status.PodIP.IsValid() {
			return
		}
		fmt.Fprintln(&peers, p.Metadata.Name, p.Status.PodIP)
		fmt.Fprintln(&published, p.Metadata.UID, p.Status.PodIP) // a new pod may have the name and address of the old one
	}
	podsMissing := len(w.current) < w.run.Pods()
	unchanged := published.String() == w.peers
	justFailed := time.Since(w.peersFailedAt) < time.Second
	if !w.Experiment.Sidecar || podsMissing || unchanged || justFailed {
		return
	}
	if err := w.objects.SetPeers(ctx, peers.String()); err != nil {
		w.warnOnce(ctx, err.Error())
		w.peersFailedAt = time.Now() // a later change or tick tries again
		return
	}
	w.peers = published.String()
}

// planetStartUp is how long a busy cluster may need to put a Planet into effect.
const planetStartUp = 30 * time.Second

// explain prints why the pods do not start: a quota, Pod Security, the scheduler, or the Planet.
func (w *watcher) explain(ctx context.Context) {
	events, _ := w.objects.Warnings(ctx) // the user may lack the right to list events
	for _, e := range events {
		// An event concerns the run if its object has the name of a workload, or begins with that name and a hyphen.
		ours := slices.ContainsFunc(w.run.Workloads, func(wl manifest.Workload) bool {
			_, name, _ := strings.Cut(wl.Name, "/")
			return strings.HasPrefix(e.InvolvedObject.Name+"-", name+"-")
		})
		if ours && !w.reported[e.Metadata.UID] {
			w.reported[e.Metadata.UID] = true
			w.warnOnce(ctx, e.InvolvedObject.Kind+"/"+e.InvolvedObject.Name+": "+e.Message)
		}
	}
	s := w.planet.status
	isOverdue := s.State != planetapi.Active && time.Since(w.planet.createdAt) > planetStartUp
	if w.planet.created && (s.State == planetapi.Degraded || isOverdue) {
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
