package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

const (
	parallel  = 4               // pods that are collected at a time
	minRounds = 7               // probes that a pod sends to each peer before it is collected, even in a short run
	minProbed = 4 * time.Second // the probes of at least this much of the timeline count, even in a short run
)

// collect stops the programs, saves what the streams have not saved, and completes the record. A pod whose files cannot
// be saved gives a finding, and the collection goes on. endStreams cancels the streams, and failed says that the run
// did not reach its end.
func (w *watcher) collect(ctx context.Context, endStreams func(), failed bool) error {
	ctx, cancel := context.WithTimeoutCause(ctx, max(w.Experiment.Timeout, 10*time.Minute), errors.New("no end of the collection within spec.timeout"))
	defer cancel()
	context.AfterFunc(ctx, endStreams)
	w.end = w.now()
	target := rtt.Timeline{Network: w.run.Network, Start: w.start}
	// Probes count up to the end of the run. A very short run is extended to minProbed, and the sleep below waits for that time.
	if w.Experiment.Judged && !failed {
		target.End = w.start.Add(max(minProbed, w.end.Sub(w.start)))
	}
	if pods, err := w.objects.Pods(ctx); err == nil { // otherwise the last list from the watch stays
		w.update(slices.DeleteFunc(pods, func(p kubeobj.Pod) bool { return p.Metadata.Terminating() }))
	}
	for _, m := range w.members {
		m.updateControl(func(c *sidecar.Control) { c.Stop = true })
	}
	_ = sleep.For(ctx, target.End.Sub(w.now())) // if ctx has ended, a later step reports that
	if w.planet.created && !failed {
		if err := w.collectPlanet(ctx); err != nil {
			return err
		}
		target.Mode, target.Start = w.run.Planet.Spec.DelayMode, w.start
	}
	w.record.Start = w.start
	probes, missing := w.collectPods(ctx, failed)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	measuredFrom := w.measuredStart()
	for i, m := range w.members {
		w.judgePod(m, &w.record.Pods[i], measuredFrom, failed)
		if missing[i] != nil {
			w.record.AddFinding(manifest.Data, "pod %s: its files are incomplete: %v", m.name, missing[i])
		}
	}
	if !failed {
		w.record.End = w.measuredEnd()
		w.judgeDisturbance(measuredFrom, target, whileListening(probes))
		w.judgeEvents()
	}
	return nil
}

// collectPlanet reads the last status of the Planet, and judges the Planet.
// That status also gives the sites of the pods and, in version v1alpha1, the start of the timeline.
func (w *watcher) collectPlanet(ctx context.Context) error {
	p, err := w.objects.Planet(ctx)
	if errors.Is(err, kubeobj.ErrNotFound) {
		w.record.AddFinding(manifest.Planet, "the Planet was deleted during the run")
	} else if err != nil {
		return err
	} else {
		w.log("Planet", w.planet.observe(*p, w.now()))
	}
	for _, pod := range w.planet.status.Pods {
		if m := w.member(pod.UID); m != nil {
			m.identity.Site = pod.Location
		}
	}
	w.start = cmp.Or(w.start, w.planet.status.StartTime)
	length := w.end.Sub(cmp.Or(w.start, w.end)) // 0 if the timeline has not started
	w.planet.judge(length, w.Experiment.Judged, w.states())
	return nil
}

// collectPods saves the files of all members, and sets the record's Pods.
// For each member, it returns the probes that the pod has sent, and the error that has left the pod's files incomplete.
func (w *watcher) collectPods(ctx context.Context, failed bool) (probes []rtt.Pod, missing []error) {
	probes, missing = make([]rtt.Pod, len(w.members)), make([]error, len(w.members))
	w.record.Pods = make([]results.Pod, len(w.members))
	var group errgroup.Group
	group.SetLimit(parallel)
	for i, m := range w.members {
		// samples is the number of probes that the pod must have sent.
		samples := 0
		if at := slices.Index(w.current, m); at >= 0 && at < sidecar.MaxProbed && !failed { // only the first pods probe each other
			samples = minRounds * (min(len(w.current), sidecar.MaxProbed) - 1)
		}
		group.Go(func() error {
			out := &w.record.Pods[i]
			*out = describePod(m)
			missing[i] = errors.Join(w.collectPod(ctx, m, samples, out), m.files.Sync())
			probes[i] = rtt.Pod{Name: m.name, ID: m.podName, Location: m.identity.Site, Address: m.pod.Status.PodIP, Samples: readProbes(m, out)}
			return nil
		})
	}
	_ = group.Wait() // the errors are in missing
	return probes, missing
}

// measuredStart returns the time at which the measurement begins. That is normally the end of the warm-up.
// The warm-up cannot exclude results that have no time, so a pod with such results can move the beginning forward.
// The streams must have ended.
func (w *watcher) measuredStart() time.Time {
	earliest := w.start.Add(w.Experiment.WarmUp)
	for _, m := range w.members {
		if from, ok := m.measuresFrom(w.start); ok && from.Before(earliest) {
			earliest = from
		}
	}
	return earliest
}

// collectPod waits for the end of a pod's stream, or runs the stream if it has not run yet. It then saves the pod's output
// files, and the logs that the stream has not delivered. samples is the number of probes for which the back end first waits.
func (w *watcher) collectPod(ctx context.Context, m *member, samples int, out *results.Pod) (err error) {
	if m.streamed != nil {
		err = <-m.streamed
	} else if w.Experiment.Sidecar && m.present.Load() {
		err = m.stream(ctx, w.objects)
	}
	if !slices.Contains(w.current, m) {
		return nil // the pod was deleted, which judgePod reports
	}
	if m.present.Load() {
		// The final outputs overwrite the streamed file of samples. Its checksum is taken first, to compare both versions.
		streamed := m.files.Checksum(metricsFile, m.offsets[metricsFile])
		err = errors.Join(err, w.objects.Outputs(ctx, m.podName, samples, func(tar io.Reader) error { return m.files.Extract("outputs", tar) }))
		if err == nil && m.offsets[metricsFile] > 0 {
			// The program has removed or changed samples if the outputs lack the streamed file, or if that file begins differently.
			removed := m.files.Streamed(metricsFile)
			if removed || m.files.Checksum(metricsFile, m.offsets[metricsFile]) != streamed {
				m.rewritten = true
			}
		}
		text, _ := m.files.Read("outputs/" + sidecar.SkippedFile) // the list only adds warnings
		for line := range strings.Lines(string(text[:min(len(text), maxLine)])) {
			out.Skipped = append(out.Skipped, strings.TrimSpace(line))
		}
	}
	for _, c := range out.Containers {
		// save stores the kubelet's log of the container. previous selects the log from before the last restart.
		save := func(suffix string, previous bool) error {
			return w.objects.Log(ctx, m.podName, c.Name, previous, func(log io.Reader) error { return m.files.Create(c.Name+suffix, log) })
		}
		// The kubelet's log is needed only if the stream has delivered no log. That holds for a container without a supervisor.
		// It also holds if the supervisor never ran the program, and has written the reason to the kubelet's log.
		logStreamed := m.offsets[c.Name+".log"] > 0
		s := m.pod.Container(c.Name)
		neverStarted := s.State.Running == nil && s.State.Terminated == nil && s.RestartCount == 0
		if logStreamed || neverStarted {
			continue
		}
		err = errors.Join(err, save(".log", false))
		unsupervised := m.workload.Commands[c.Name] == nil
		if c.Restarts > 0 && unsupervised { // the kubelet has only the log from before the last restart
			if save(".previous.log", true) != nil || c.Restarts > 1 {
				out.Skipped = append(out.Skipped, "container "+c.Name+": earlier logs are missing")
			}
		}
	}
	return err
}

// readProbes returns the probes in a pod's saved outputs. It notes in out.Skipped if their file is unreadable.
func readProbes(m *member, out *results.Pod) (probes []sidecar.Sample) {
	text, err := m.files.Read(probesFile)
	if err == nil {
		probes, err = sidecar.ParseSamples(text)
	}
	if err != nil {
		out.Skipped = append(out.Skipped, fmt.Sprintf("%s: %v (skipped)", sidecar.SamplesFile, err))
	}
	return probes
}

// whileListening drops the probes whose receiver may not have been listening. A pod's own first and last probes show when
// its sidecar ran. Probes that were sent to the pod before its first probe are dropped. Probes that were sent after its
// last probe are dropped if they were lost, because the pod may have been deleted.
func whileListening(pods []rtt.Pod) []rtt.Pod {
	first, last := map[netip.Addr]time.Time{}, map[netip.Addr]time.Time{}
	for _, p := range pods {
		if len(p.Samples) > 0 {
			sorted := slices.SortedFunc(slices.Values(p.Samples), func(a, b sidecar.Sample) int { return a.Sent.Compare(b.Sent) })
			first[p.Address], last[p.Address] = sorted[0].Sent, sorted[len(sorted)-1].Sent
		}
	}
	for i := range pods {
		pods[i].Samples = slices.DeleteFunc(pods[i].Samples, func(s sidecar.Sample) bool {
			end, probed := last[s.To]
			beforeStart := s.Sent.Before(first[s.To])
			lostAfterEnd := probed && s.RTT == 0 && s.Sent.After(end)
			return beforeStart || lostAfterEnd
		})
	}
	return pods
}

// startUpRestarts returns the restarts so far of each container of a pod, when the timeline starts.
// Those restarts are excused as a part of the start-up.
func startUpRestarts(p kubeobj.Pod) map[string]int {
	counts := map[string]int{}
	for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
		if last := s.LastState.Terminated; last == nil || last.Reason != "OOMKilled" { // nothing excuses an OOM kill
			counts[s.Name] = s.RestartCount
		}
	}
	return counts
}

// describePod returns the record of a pod, without the containers WaitContainer and SidecarContainer.
func describePod(m *member) results.Pod {
	p := m.pod
	out := results.Pod{
		Name: m.name, Workload: m.workload.Name, Location: m.identity.Site,
		Node: p.Spec.NodeName, Address: p.Status.PodIP.String(),
	}
	if i := indexOf(p); i >= 0 {
		out.Index = &i
	}
	for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers) {
		if s := p.Container(c.Name); c.Name != manifest.WaitContainer && c.Name != manifest.SidecarContainer {
			container := results.Container{
				Name: c.Name, Image: c.Image, ImageID: s.ImageID, Limits: c.Resources.Limits,
				Restarts: s.RestartCount, EarlyRestarts: m.earlyRestarts[c.Name],
			}
			container.Command = m.workload.CommandLine(c.Name)
			if last := s.LastState.Terminated; last != nil {
				container.LastExit = fmt.Sprintf("%s (exit code %d)", last.Reason, last.ExitCode)
			}
			out.Containers = append(out.Containers, container)
		}
	}
	return out
}
