package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/placement"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// objects is the Kubernetes objects of one run. It implements backend.Run, which describes the methods.
type objects struct {
	client    *kubectl.Client
	run       *manifest.Run
	placer    *placement.Placer
	selector  string // the label selector for the objects of the experiment
	workloads []byte // a List, with the scheduling gates of the placer
}

func (o *objects) CreateSupport(ctx context.Context) error {
	return o.client.Create(ctx, o.run.SupportList())
}

func (o *objects) CreateWorkloads(ctx context.Context) error {
	return o.client.Create(ctx, o.workloads)
}

func (o *objects) Schedule(ctx context.Context) error { return o.placer.Run(ctx) }

// SetPeers puts the text into an annotation, which each pod sees as a file of its downward API volume.
func (o *objects) SetPeers(ctx context.Context, text string) error {
	err := o.client.Run(ctx, nil, io.Discard, "annotate", "pods", "--selector="+o.selector, "--overwrite", manifest.PeersAnnotation+"="+text)
	if err != nil {
		return fmt.Errorf("annotate the pods: %w", err)
	}
	return nil
}

func (o *objects) Pods(ctx context.Context) ([]kubeobj.Pod, error) {
	return o.client.Pods(ctx, o.selector)
}

// WatchPods also passes the pods to the placer, and runs a refresher for them.
func (o *objects) WatchPods(ctx context.Context, changed func([]kubeobj.Pod)) error {
	var refreshing sync.WaitGroup
	defer refreshing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	volumes := &refresher{client: o.client}
	refreshing.Go(func() { volumes.run(ctx) })
	return o.client.WatchPods(ctx, o.selector, func(all []kubeobj.Pod) {
		volumes.observe(all)
		o.placer.Observe(slices.Values(all))
		changed(all)
	})
}

func (o *objects) Warnings(ctx context.Context) ([]kubectl.Event, error) {
	return o.client.Warnings(ctx)
}

func (o *objects) Notes() []string { return o.placer.Warnings() }

func (o *objects) CreatePlanet(ctx context.Context) error {
	return o.client.Create(ctx, o.run.PlanetList())
}

func (o *objects) SetTimeline(ctx context.Context, start time.Time, partitions []planetapi.Partition) error {
	patch, _ := json.Marshal(map[string]planetapi.Spec{"spec": {StartTime: start, Partitions: partitions}}) // the values are only text
	return o.client.Run(ctx, nil, io.Discard, "patch", planetapi.Resource+"."+planetapi.Group, o.run.Planet.Metadata.Name, "--type=merge", "--patch="+string(patch))
}

func (o *objects) Planet(ctx context.Context) (*planetapi.Planet, error) {
	return o.client.Planet(ctx, o.run.Planet.Metadata.Name)
}

func (o *objects) WatchPlanet(ctx context.Context, changed func(planetapi.Planet)) error {
	return o.client.WatchPlanets(ctx, o.selector, changed)
}

func (o *objects) Record(ctx context.Context, pod, uid string, offsets map[string]int64, controls io.Reader, read func(io.Reader) error) error {
	var files []string
	for _, name := range slices.Sorted(maps.Keys(offsets)) {
		files = append(files, fmt.Sprint(name, "=", offsets[name]))
	}
	return o.client.ExecWithInput(ctx, pod, manifest.SidecarContainer, controls, read, sidecar.Program, "record", uid,
		"--files="+strings.Join(files, ","))
}

func (o *objects) Outputs(ctx context.Context, pod string, samples int, read func(io.Reader) error) error {
	return o.client.Exec(ctx, pod, manifest.SidecarContainer, read, sidecar.Program, "outputs", "--samples="+strconv.Itoa(samples))
}

func (o *objects) Log(ctx context.Context, pod, container string, previous bool, read func(io.Reader) error) error {
	return o.client.Log(ctx, pod, container, previous, read)
}
