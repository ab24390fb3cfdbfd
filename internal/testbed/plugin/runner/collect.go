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
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/rtt"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

const (
	parallel  = 4               // pods that are collected at a time
	minRounds = 7               // of probes, before the pods of a short run are collected
	minProbed = 4 * time.Second // of the timeline
)

// collect stops the programs, saves what the streams have not saved, and completes the record. What it cannot get
// becomes a finding, and costs nothing else.
func (w *watcher) collect(ctx context.Context, endStreams func(), failed bool) error {
	ctx, cancel := context.WithTimeoutCause(ctx, max(w.Experiment.Timeout, 10*time.Minute), errors.New("no end of the collection within spec.timeout"))
	defer cancel()
	context.AfterFunc(ctx, endStreams)
	w.end = w.now()
	timeline := rtt.Timeline{Network: w.run.Network, Start: w.start}
	if w.Experiment.Judged && !failed {
		timeline.End = w.start.Add(max(minProbed, w.end.Sub(w.start)))
	}
	if pods, err := w.objects.Pods(ctx); err == nil {
		w.update(slices.DeleteFunc(pods, func(p kubeobj.Pod) bool { return p.Metadata.Terminating() }))
	}
	for _, m := range w.members {
		m.order(func(c *sidecar.Control) { c.Stop = true })
	}
	_ = sleep.For(ctx, timeline.End.Sub(w.now())) // the next command reports the end of ctx
	if w.planet.created && !failed {
		p, err := w.objects.Planet(ctx)
		if errors.Is(err, kubeobj.ErrNotFound) {
			w.record.Find(manifest.Planet, "the Planet was deleted during the run")
		} else if err != nil {
			return err
		} else {
			w.log("Planet", w.planet.observe(*p, w.now()))
		}
		for _, pod := range w.planet.status.Pods {
			if m := w.member(pod.UID); m != nil {
				m.place.Site = pod.Location
			}
		}
		w.start = cmp.Or(w.start, w.planet.status.StartTime)
		timeline.Mode, timeline.Start = w.run.Planet.Spec.DelayMode, w.start
		w.planet.judge(w.end.Sub(cmp.Or(w.start, w.end)), w.Experiment.Judged, w.states())
	}
	probes, missing := make([]rtt.Pod, len(w.members)), make([]error, len(w.members))
	w.record.Start, w.record.Pods = w.start, make([]results.Pod, len(w.members))
	var group errgroup.Group
	group.SetLimit(parallel)
	for i, m := range w.members {
		samples := 0
		if at := slices.Index(w.current, m); at >= 0 && at < sidecar.MaxProbed && !failed {
			samples = minRounds * (min(len(w.current), sidecar.MaxProbed) - 1)
		}
		group.Go(func() error {
			out := &w.record.Pods[i]
			*out = describe(m)
			missing[i] = errors.Join(w.collectPod(ctx, m, samples, out), m.files.Sync())
			probes[i] = rtt.Pod{Name: m.name, ID: m.podName, Location: m.place.Site, Address: m.pod.Status.PodIP, Samples: readProbes(m, out)}
			return nil
		})
	}
	_ = group.Wait() // the errors are in missing
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	counts := w.start.Add(w.Experiment.WarmUp) // from this time on, results are measured
	for _, m := range w.members {
		if from, ok := m.measuresFrom(w.start); ok && from.Before(counts) {
			counts = from
		}
	}
	for i, m := range w.members {
		if w.judgePod(m, &w.record.Pods[i], counts, failed); missing[i] != nil {
			w.record.Find(manifest.Data, "pod %s: its files are incomplete: %v", m.name, missing[i])
		}
	}
	if !failed {
		w.record.End = w.measuredEnd()
		w.judgeDisturbance(counts, timeline, whileListening(probes))
		w.judgeEvents()
	}
	return nil
}

// collectPod saves the files of a pod.
func (w *watcher) collectPod(ctx context.Context, m *member, samples int, out *results.Pod) (err error) {
	if m.streamed != nil {
		err = <-m.streamed
	} else if w.instrumented && m.present.Load() {
		err = m.stream(ctx, w.objects)
	}
	if !slices.Contains(w.current, m) {
		return nil // judgePod names it
	}
	if m.present.Load() {
		streamed := m.files.Checksum(metricsFile, m.offsets[metricsFile])
		err = errors.Join(err, w.objects.Outputs(ctx, m.podName, samples, func(tar io.Reader) error { return m.files.Extract("outputs", tar) }))
		if err == nil && m.offsets[metricsFile] > 0 && (m.files.Streamed(metricsFile) || m.files.Checksum(metricsFile, m.offsets[metricsFile]) != streamed) {
			m.rewritten = true
		}
		text, _ := m.files.Read("outputs/" + sidecar.SkippedFile)
		for line := range strings.Lines(string(text[:min(len(text), maxLine)])) {
			out.Skipped = append(out.Skipped, strings.TrimSpace(line))
		}
	}
	for _, c := range out.Containers {
		save := func(suffix string, previous bool) error {
			return w.objects.Log(ctx, m.podName, c.Name, previous, func(log io.Reader) error { return m.files.Create(c.Name+suffix, log) })
		}
		// A supervisor that never ran the program has written why to the kubelet's log.
		if s := m.pod.Container(c.Name); m.offsets[c.Name+".log"] > 0 || s.State.Running == nil && s.State.Terminated == nil && s.RestartCount == 0 {
			continue
		}
		if err = errors.Join(err, save(".log", false)); c.Restarts > 0 && m.workload.Commands[c.Name] == nil {
			if save(".previous.log", true) != nil || c.Restarts > 1 {
				out.Skipped = append(out.Skipped, "container "+c.Name+": earlier logs are missing")
			}
		}
	}
	return err
}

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

// whileListening drops the probes that were sent to a pod before its sidecar had started, which is before its own first
// probe, and the lost probes after its own last probe, when it may have been deleted.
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
			return s.Sent.Before(first[s.To]) || probed && s.RTT == 0 && s.Sent.After(end)
		})
	}
	return pods
}

// restarts returns the restarts of the containers that can be part of their start-up.
func restarts(p kubeobj.Pod) map[string]int {
	counts := map[string]int{}
	for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
		if last := s.LastState.Terminated; last == nil || last.Reason != "OOMKilled" { // nothing excuses an OOM kill
			counts[s.Name] = s.RestartCount
		}
	}
	return counts
}

func describe(m *member) results.Pod {
	p := m.pod
	out := results.Pod{Name: m.name, Workload: m.workload.Name, Location: m.place.Site, Node: p.Spec.NodeName, Address: p.Status.PodIP.String()}
	if i := indexOf(p); i >= 0 {
		out.Index = &i
	}
	for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers) {
		if s := p.Container(c.Name); c.Name != manifest.WaitContainer && c.Name != manifest.SidecarContainer {
			container := results.Container{Name: c.Name, Image: c.Image, ImageID: s.ImageID, Restarts: s.RestartCount, EarlyRestarts: m.earlyRestarts[c.Name], Limits: c.Resources.Limits}
			container.Command = m.workload.CommandLine(c.Name)
			if last := s.LastState.Terminated; last != nil {
				container.LastExit = fmt.Sprintf("%s (exit code %d)", last.Reason, last.ExitCode)
			}
			out.Containers = append(out.Containers, container)
		}
	}
	return out
}
