// Package cluster is the back end that runs experiments in a namespace of a Kubernetes cluster, through kubectl.
//
// An agent cannot remove delay, so a placer (package placement) steers the pods of each site to nodes whose
// real RTTs are low enough. All objects have the experiment's ID in the label manifest.IDLabel.
package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/testbed/plugin/image"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/placement"
	"github.com/planetmesh/planetmesh/testbed/plugin/quota"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
)

// Backend implements backend.Backend.
type Backend struct {
	client   *kubectl.Client
	progress io.Writer
	rtts     *placement.Cluster // the RTTs between the nodes; Describe reads them
}

// New returns the back end for the namespace of a client.
func New(client *kubectl.Client, progress io.Writer) *Backend {
	return &Backend{client: client, progress: progress}
}

// Target returns the API server and the namespace.
func (b *Backend) Target() kubectl.Target { return b.client.Target }

// Agent describes the installed test bed.
func (b *Backend) Agent(ctx context.Context) (kubectl.Info, error) { return b.client.Info(ctx) }

// CheckAccess tries to list the objects of the resources.
func (b *Backend) CheckAccess(ctx context.Context, resources []string) error {
	return b.client.Run(ctx, nil, io.Discard, "get", strings.Join(resources, ","), "--selector="+manifest.IDLabel, "--output=name")
}

// LoadImages uploads the images into a pod, from which the nodes pull them.
func (b *Backend) LoadImages(ctx context.Context, id string, images *image.Set) (map[string]string, error) {
	agent, err := b.client.Image(ctx)
	if err != nil {
		return nil, err
	}
	return images.Upload(ctx, b.client, id, agent, b.progress)
}

// RemoveImages deletes the pod of LoadImages.
func (b *Backend) RemoveImages(ctx context.Context, id string) ([]string, error) {
	return image.Remove(ctx, b.client, id)
}

// Check refuses a run that exceeds the namespace's quota. It also refuses what only the local back end has: the programs
// of the user's machine, and packet captures.
func (b *Backend) Check(ctx context.Context, run *manifest.Run) error {
	if run.UsesHost() {
		return cli.Hint(errors.New("the image $(planet.host) has the programs of this machine, which a cluster cannot run"),
			"add --backend local, or put the program into spec.images")
	}
	if run.UsesProjectOnHost() {
		return cli.Hint(errors.New("the project runs with the programs of this machine, which a cluster cannot run"),
			"add --backend local, or name a base image in the experiment's spec, such as project: {image: python:3.13}")
	}
	if len(run.Captures) > 0 {
		return cli.Hint(errors.New("spec.captures: only the local back end captures packets"), "add --backend local, or remove the key")
	}
	return quota.Check(ctx, b.client, run.PlanetList(), run.SupportList(), run.WorkloadList())
}

// Prepare chooses the nodes for the sites of a run. The pods get a scheduling gate, which keeps each pod unscheduled until
// the placer has given it an affinity for the nodes of its site.
func (b *Backend) Prepare(ctx context.Context, id string, run *manifest.Run) (backend.Run, error) {
	if err := b.checkOtherPlanets(ctx, run); err != nil {
		return nil, err
	}
	run.Colocate() // pods that share the rate limit of a site must run on the same node
	placer, err := b.rtts.Plan(run.Planet, run.WorkloadList())
	if err != nil {
		return nil, err
	}
	workloads, err := placer.Gate(run.WorkloadList())
	if err != nil {
		return nil, err
	}
	return &objects{client: b.client, run: run, placer: placer, selector: manifest.IDLabel + "=" + id, workloads: workloads}, nil
}

// Clean deletes the objects with the experiment's label.
func (b *Backend) Clean(ctx context.Context, id string, resources []string) ([]string, error) {
	return b.client.Delete(ctx, resources, manifest.IDLabel, id)
}

// Describe reads the versions, the nodes if the user may list them, and the RTTs between the nodes.
func (b *Backend) Describe(ctx context.Context) (c backend.Description, _ error) {
	var v struct{ ClientVersion, ServerVersion struct{ GitVersion string } }
	if err := b.client.JSON(ctx, &v, "version", "--output=json"); err != nil {
		return c, err
	}
	c.Versions = results.Versions{Kubectl: v.ClientVersion.GitVersion, Kubernetes: v.ServerVersion.GitVersion}
	var nodes struct {
		Items []struct {
			Metadata kubeobj.Metadata
			Status   struct{ NodeInfo results.Node }
		}
	}
	if err := b.client.Get(ctx, "/api/v1/nodes", &nodes); err != nil && !errors.Is(err, kubeobj.ErrForbidden) {
		return c, err
	}
	c.NetworkLead = timeline.Lead
	c.Nodes = map[string]results.Node{}
	for _, n := range nodes.Items {
		n.Status.NodeInfo.Labels = n.Metadata.Labels
		c.Nodes[n.Metadata.Name] = n.Status.NodeInfo
	}
	var err error
	b.rtts, err = placement.Read(ctx, b.client)
	return c, err
}

// checkOtherPlanets refuses a run whose pods would get the network of a Planet that is not the experiment's: a pod
// belongs to the oldest Planet that selects it.
func (b *Backend) checkOtherPlanets(ctx context.Context, run *manifest.Run) error {
	planets, err := b.client.Planets(ctx)
	if err != nil {
		return err
	}
	for _, p := range planets {
		for _, w := range run.Workloads {
			if w.SelectedBy(p.Spec.PodSelector) {
				return cli.Hint(fmt.Errorf("the pods of %s would get the network of the existing Planet %s", w.Name, p.Metadata.Name),
					"give that Planet a podSelector for its own pods, or: kubectl delete planet "+p.Metadata.Name)
			}
		}
	}
	return nil
}
