package runner

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/rtt"
	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

const (
	parallel  = 4 // kubectl processes at a time
	minRounds = 7 // of probes, before the pods of a short run are collected
)

// collect saves the logs and output files of the pods, and completes the record. After a failed run it saves what it can.
func (r *Runner) collect(ctx context.Context, run *manifest.Run, pods []kubeobj.Pod, files *results.Files, record *results.Record, failed bool) error {
	ctx, cancel := context.WithTimeoutCause(ctx, max(r.Experiment.Timeout, 10*time.Minute), errors.New("no end within spec.timeout"))
	defer cancel()
	timeline, locations := rtt.Timeline{Network: run.Network}, map[string]string{}
	if run.Planet != nil && !failed {
		p, err := r.Client.Planet(ctx, run.Planet.Metadata.Name)
		if err != nil {
			return err
		}
		for _, pod := range p.Status.Pods {
			locations[pod.Name] = pod.Location
		}
		timeline.Mode, timeline.Start, record.Planet = p.Spec.DelayMode, p.Status.StartTime, &p.Status
		p.Status.Pods, p.Status.Services = nil, nil
		record.Events = run.Network.Events(p.Status.Elapsed(time.Now()))
	}
	record.Pods = make([]results.Pod, len(pods))
	probes := make([]rtt.Pod, len(pods))
	var group errgroup.Group
	group.SetLimit(parallel)
	for i, p := range pods {
		record.Pods[i] = describe(p, locations[p.Metadata.Name])
		probes[i] = rtt.Pod{Name: p.Metadata.Name, Location: record.Pods[i].Location, Address: p.Status.PodIP}
		samples := 0
		if i < sidecar.MaxProbed && !failed {
			samples = minRounds * (min(len(pods), sidecar.MaxProbed) - 1)
		}
		group.Go(func() (err error) {
			if probes[i].Samples, err = r.collectPod(ctx, p, samples, files, &record.Pods[i]); err != nil {
				return fmt.Errorf("collect from pod %s: %w", p.Metadata.Name, err)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	record.Network = rtt.Compare(timeline, whileListening(probes))
	return nil
}

func describe(p kubeobj.Pod, location string) results.Pod {
	if location == "" { // a pod that has ended is no longer in the Planet's status
		location = p.Metadata.Annotations[planetapi.InEffect]
	}
	out := results.Pod{Name: p.Metadata.Name, Workload: p.Metadata.Annotations[manifest.WorkloadAnnotation], Location: location, Node: p.Spec.NodeName, Address: p.Status.PodIP.String()}
	if i := indexOf(p); i >= 0 {
		out.Index = &i
	}
	for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers) {
		if s := p.Container(c.Name); c.Name != manifest.WaitContainer && c.Name != manifest.SidecarContainer {
			container := results.Container{Name: c.Name, Image: c.Image, ImageID: s.ImageID, Restarts: s.RestartCount}
			if last := s.LastState.Terminated; last != nil {
				container.LastExit = fmt.Sprintf("%s (exit code %d)", last.Reason, last.ExitCode)
			}
			out.Containers, out.Running = append(out.Containers, container), out.Running || s.State.Terminated == nil
		}
	}
	return out
}

// collectPod saves the files of a pod, and returns its probes.
func (r *Runner) collectPod(ctx context.Context, p kubeobj.Pod, samples int, run *results.Files, out *results.Pod) ([]sidecar.Sample, error) {
	files, err := run.Pod(out.Name)
	if err != nil {
		return nil, err
	}
	if r.Experiment.Sidecar {
		err = r.Client.Exec(ctx, out.Name, manifest.SidecarContainer, func(tar io.Reader) error { return files.Extract("outputs", tar) },
			sidecar.Program, "outputs", "--samples="+strconv.Itoa(samples))
	}
	for _, c := range out.Containers {
		if s := p.Container(c.Name); s.State.Running != nil || s.State.Terminated != nil || s.RestartCount > 0 {
			err = errors.Join(err, r.Client.Log(ctx, out.Name, c.Name, func(log io.Reader) error { return files.Create(c.Name+".log", log) }))
		}
	}
	if err != nil {
		return nil, err
	}
	var probes []sidecar.Sample
	text, err := files.Read("outputs/" + sidecar.SamplesFile)
	if err == nil {
		probes, err = sidecar.ParseSamples(text)
	}
	if err != nil {
		out.Skipped = append(out.Skipped, fmt.Sprintf("%s: %v (skipped)", sidecar.SamplesFile, err))
	}
	return probes, nil
}

// whileListening drops the probes that a pod was sent before its sidecar had started, which is before its own first probe.
func whileListening(pods []rtt.Pod) []rtt.Pod {
	started := map[netip.Addr]time.Time{}
	for _, p := range pods {
		if len(p.Samples) > 0 {
			started[p.Address] = slices.MinFunc(p.Samples, func(a, b sidecar.Sample) int { return a.Sent.Compare(b.Sent) }).Sent
		}
	}
	for i := range pods {
		pods[i].Samples = slices.DeleteFunc(pods[i].Samples, func(s sidecar.Sample) bool { return s.Sent.Before(started[s.To]) })
	}
	return pods
}
