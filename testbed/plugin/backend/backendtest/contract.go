// Package backendtest has the contract test of backend.Backend, which each back end must pass.
//
// The test runs two pods at two sites of a Planet, the emulated network, with a one-way delay of 50 ms. It checks that the
// pods wait for their network, that they measure the delay, that a partition takes effect, that their logs can be read,
// and that Clean deletes only the experiment's own objects.
package backendtest

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// experiment needs only the planet-agent image. Its program waits at the barrier "start" until the test releases the
// barrier through Record. The program then prints the time of the release, and exits.
const experiment = `
{apiVersion: planetmesh.io/v1alpha2, kind: Experiment, metadata: {name: contract}}
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: contract}
spec: {sites: [{name: a}, {name: b}], links: [{from: a, to: b, delay: 50ms}], delayMode: Add}
---
apiVersion: batch/v1
kind: Job
metadata: {name: app}
spec:
  parallelism: 2
  template:
    spec:
      restartPolicy: Never
      containers: [{name: app, image: $(planet.image), imagePullPolicy: IfNotPresent, args: [barrier, start]}]
`

const id = "contract"

// contract is the state of the test: one run, and the pods and the Planet as the watches have last seen them.
type contract struct {
	*testing.T
	run backend.Run

	mu     sync.Mutex // guards all below
	pods   []kubeobj.Pod
	planet planetapi.Planet
}

// Contract takes a back end through one run, as the runner does.
func Contract(t *testing.T, b backend.Backend) {
	c := &contract{T: t}
	rendered := c.prepare(b)
	defer func() { _, _ = b.Clean(context.Background(), id, rendered.Resources) }() // after a failure
	stopWatching := c.watch()
	defer stopWatching()

	c.startPods()
	pods := c.awaitPods("ready", kubeobj.Pod.Ready)
	// The annotation InEffect has a pod's site once the Planet applies to the pod. The site follows from the pod's index.
	for _, p := range pods {
		want := planetapi.SiteByIndex(p.Metadata.Labels, []string{"a", "b"})
		if got := p.Metadata.Annotations[planetapi.InEffect]; got != want || want == "" || p.Container("app").ImageID == "" {
			t.Errorf("pod %+v; want the site %q and an image ID", p, want)
		}
	}
	c.checkDelay(pods[0])
	c.checkTimeline()
	c.checkStream(pods[0])

	if deleted, err := b.Clean(t.Context(), "another", rendered.Resources); err != nil || len(deleted) > 0 {
		t.Errorf("the Clean of another experiment deleted %v: %v", deleted, err)
	}
	if deleted, err := b.Clean(t.Context(), id, rendered.Resources); err != nil || len(deleted) == 0 {
		t.Errorf("Clean deleted %v: %v", deleted, err)
	}
	if left, err := c.run.Pods(t.Context()); err != nil || len(left) > 0 {
		t.Errorf("%d pods after Clean: %v", len(left), err)
	}
	c.checkNoPlanet()
}

func (c *contract) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

// prepare renders the experiment, lets the back end check it, and sets c.run.
func (c *contract) prepare(b backend.Backend) *manifest.Run {
	agent, err := b.Agent(c.Context())
	c.must(err)
	_, err = b.Describe(c.Context())
	c.must(err)
	e, err := manifest.Parse("contract.yaml", []byte(experiment), nil)
	c.must(err)
	rendered, err := e.Render(manifest.Input{ID: id, Image: agent.Image, Namespace: b.Target().Namespace, Repetition: 1})
	c.must(err)
	rendered.Instrument() // puts a supervisor in front of each command, which Record needs
	c.must(b.CheckAccess(c.Context(), rendered.Resources))
	c.must(b.Check(c.Context(), rendered))
	c.run, err = b.Prepare(c.Context(), id, rendered)
	c.must(err)
	return rendered
}

// watch runs the scheduler, and keeps c.pods and c.planet up to date, until stop is called.
func (c *contract) watch() (stop func()) {
	ctx, cancel := context.WithCancel(c.Context())
	var running sync.WaitGroup
	repeat := func(call func() error) {
		running.Go(func() {
			for ctx.Err() == nil {
				if err := call(); err != nil && ctx.Err() == nil {
					c.Error(err)
				}
				_ = sleep.For(ctx, time.Second) // the loop checks ctx
			}
		})
	}
	repeat(func() error { return c.run.Schedule(ctx) })
	repeat(func() error {
		return c.run.WatchPods(ctx, func(pods []kubeobj.Pod) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.pods = pods
		})
	})
	repeat(func() error {
		return c.run.WatchPlanet(ctx, func(p planetapi.Planet) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.planet = p
		})
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// awaitPods waits until both pods meet a condition, and returns them. what names the condition in a failure.
func (c *contract) awaitPods(what string, holds func(kubeobj.Pod) bool) (pods []kubeobj.Pod) {
	c.Helper()
	testwait.Until(c, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		pods = c.pods
		if len(pods) == 2 && holds(pods[0]) && holds(pods[1]) {
			return nil
		}
		text, _ := json.Marshal(pods)
		return fmt.Errorf("want two pods that are %s: %s", what, text)
	})
	return pods
}

// startPods creates the objects. It checks that the pods wait first for their peers, and then for the Planet.
func (c *contract) startPods() {
	c.must(c.run.CreateSupport(c.Context()))
	c.must(c.run.CreateWorkloads(c.Context()))
	// The init container manifest.WaitContainer runs for as long as a pod waits.
	waiting := func(p kubeobj.Pod) bool {
		return p.Status.PodIP.IsValid() && p.Container(manifest.WaitContainer).State.Running != nil && !p.Ready()
	}
	var peers strings.Builder
	for _, p := range c.awaitPods("waiting for their peers", waiting) {
		fmt.Fprintln(&peers, p.Metadata.Name, p.Status.PodIP)
	}
	c.must(c.run.SetPeers(c.Context(), peers.String()))
	c.checkNoPlanet()
	c.awaitPods("waiting for the Planet", waiting)
	c.must(c.run.CreatePlanet(c.Context()))
}

func (c *contract) checkNoPlanet() {
	c.Helper()
	if _, err := c.run.Planet(c.Context()); !errors.Is(err, kubeobj.ErrNotFound) {
		c.Errorf("Planet: %v; want NotFound", err)
	}
}

// checkDelay checks the RTT that the probes of a pod measure. It checks only a lower bound, which holds on a busy machine too.
func (c *contract) checkDelay(p kubeobj.Pod) {
	var median time.Duration
	testwait.True(c, "an answered probe", func() bool {
		const wantSamples = 2
		c.must(c.run.Outputs(c.Context(), p.Metadata.Name, wantSamples, func(r io.Reader) error {
			archive := tar.NewReader(r)
			for h, err := archive.Next(); err == nil; h, err = archive.Next() {
				if h.Name == sidecar.SamplesFile {
					text, readErr := io.ReadAll(archive)
					samples, parseErr := sidecar.ParseSamples(text)
					median, _ = sidecar.Median(samples)
					return errors.Join(readErr, parseErr)
				}
			}
			return nil
		}))
		return median > 0
	})
	if median < 98*time.Millisecond {
		c.Errorf("the RTT is %v; want 100 ms", median)
	}
}

// checkTimeline sets a start time and a partition, and waits until the status of the Planet shows them in effect.
func (c *contract) checkTimeline() {
	start := time.Now().UTC().Truncate(time.Second)
	c.must(c.run.SetTimeline(c.Context(), start, []planetapi.Partition{{At: "0s", Sites: []string{"a"}}}))
	testwait.Until(c, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		s := c.planet.Status // CreatePlanet has made generation 1, and SetTimeline generation 2
		if s.ObservedGeneration != 2 || s.InEffect != "2/2" || !s.StartTime.Equal(start) || len(c.planet.Spec.Partitions) != 1 {
			return fmt.Errorf("want the new timeline: %+v", c.planet)
		}
		return nil
	})
}

// checkStream tests Record and Log. It releases the barrier, and stops the pod once the program has exited.
// The program prints the time of the release, which must appear in the stream and in the log.
func (c *contract) checkStream(p kubeobj.Pod) {
	const printed = "1234567.000"
	ctx := testwait.Context(c)
	var output []byte
	read := func(r io.Reader) (err error) {
		output, err = io.ReadAll(r)
		return err
	}
	offsets := map[string]int64{"app.log": 0}
	if c.run.Record(ctx, p.Metadata.Name, "another", offsets, strings.NewReader(`{"stop": true}`), read) == nil {
		c.Error("Record accepted another UID")
	}
	controls, send := io.Pipe()
	defer controls.Close()
	recorded := make(chan error, 1)
	go func() {
		recorded <- c.run.Record(ctx, p.Metadata.Name, p.Metadata.UID, offsets, controls, read)
		_ = controls.Close()
	}()
	c.must(json.NewEncoder(send).Encode(sidecar.Control{Barriers: map[string]time.Time{sidecar.StartBarrier: time.Unix(1234567, 0)}}))
	c.awaitPods("running or complete", func(now kubeobj.Pod) bool {
		if now.Metadata.UID != p.Metadata.UID { // the other pod still waits at the barrier
			return true
		}
		end := now.Container("app").State.Terminated
		return end != nil && end.ExitCode == 0
	})
	c.must(json.NewEncoder(send).Encode(sidecar.Control{Stop: true}))
	c.must(<-recorded)
	if !bytes.Contains(output, []byte(printed)) {
		c.Errorf("the stream lacks the log: %q", output)
	}
	// The fourth argument of Log asks for the container's previous instance.
	c.must(c.run.Log(ctx, p.Metadata.Name, "app", false, read))
	if !bytes.Contains(output, []byte(printed)) {
		c.Errorf("the log is %q", output)
	}
	if c.run.Log(ctx, p.Metadata.Name, "app", true, read) == nil {
		c.Error("a container without a restart has a previous log")
	}
}
