package steps

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/tenant"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/node/isolation"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// testbed adds the steps that install the API objects of the test bed, and that wait until the test bed works. If the
// inventory has no test bed, it adds the step that removes the objects instead. The steps wait for the step with the ID joined.
// testbed_node.go has the steps for each node.
func (b *Builder) testbed(joined string) {
	first := b.controlPlanes()[0].Name
	after := []string{joined}
	if !b.in.Inventory.Cluster.Testbed {
		b.steps.Add(phase.Policy, first, "testbed", &noTestbed{b.api}, after...)
		return
	}
	policy := b.steps.Add(phase.Policy, first, "tenant-policy", &objects{api: b.api, name: "roles and admission policies for tenants", text: tenant.Policy}, after...)
	planets := b.steps.Add(phase.Policy, first, "planets", &objects{api: b.api, name: "Planet resource, agents and controller", text: planetapi.Manifest(AgentImage)}, policy)
	ready := &testbedReady{api: b.api}
	for _, h := range b.in.Inventory.Nodes() {
		if !b.in.Skipped[h.Name] {
			ready.nodes = append(ready.nodes, h.Name)
		}
	}
	b.steps.Add(phase.Policy, first, "testbed", ready, planets, allStepsOf(phase.PodNet))
}

// testbedReady waits until the test bed works on the nodes of this run.
type testbedReady struct {
	api   *kube.Client
	nodes []string
}

// String is the title of the step.
func (*testbedReady) String() string { return "test bed" }

// samplePlanet is submitted as a dry run, which the controller's webhook must accept.
const samplePlanet = `{"apiVersion":"planetmesh.io/v1alpha1","kind":"Planet","metadata":{"generateName":"kubeinit-","namespace":"` + planetapi.Namespace + `"},
"spec":{"sites":[{"name":"a"},{"name":"b"}],"links":[{"from":"a","to":"b","delay":"1ms"}]}}`

// check succeeds if planet-agent is ready on each node of this run, those nodes isolate tenants, and the controller's
// webhook accepts a Planet.
func (t *testbedReady) check(ctx context.Context) error {
	hint := "kubectl -n " + planetapi.Namespace + " describe pods"
	pods, err := kube.List[kubeobj.Pod](ctx, t.api, "pods", "-n", planetapi.Namespace, "-l", "app.kubernetes.io/name="+planetapi.Agent)
	if err != nil {
		return err
	}
	// done counts the nodes that have passed. While it grows, kube.Progress extends the wait in Apply.
	for done, node := range t.nodes {
		if !slices.ContainsFunc(pods, func(p kubeobj.Pod) bool { return p.Spec.NodeName == node && p.Status.Conditions.Ready() }) {
			return kube.Progress(done, cli.Hint(fmt.Errorf("%s is not ready on %s", planetapi.Agent, node), hint))
		}
	}
	unisolated, err := tenant.Unisolated(ctx, t.api)
	if err != nil {
		return err
	}
	unisolated = slices.DeleteFunc(unisolated, func(node string) bool { return !slices.Contains(t.nodes, node) })
	if len(unisolated) > 0 {
		return tenant.UnisolatedError(unisolated)
	}
	return cli.Hint(t.api.Input(ctx, []byte(samplePlanet), "create", "--dry-run=server", "--validate=false"), hint)
}

// Observe reports a change until everything runs.
func (t *testbedReady) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	if t.check(ctx) == nil {
		return nil, nil
	}
	return []phase.Change{{What: t.String(), To: "running on every node"}}, ctx.Err()
}

// Apply changes nothing, and waits until check succeeds.
func (t *testbedReady) Apply(ctx context.Context, _ host.Host, _ func(string)) error {
	return kube.Poll(ctx, kube.ReadyTimeout, func() error { return t.check(ctx) })
}

// Verify does nothing: Apply has checked.
func (*testbedReady) Verify(context.Context, host.Host) error { return nil }

// Undo does nothing.
func (*testbedReady) Undo(context.Context, host.Host) error { return nil }

// checkNoTenants refuses to remove the test bed while the pods of a tenant depend on its isolation.
func checkNoTenants(ctx context.Context, api *kube.Client) error {
	all, err := tenant.List(ctx, api, time.Now())
	if errors.Is(err, kube.ErrNoCluster) {
		return nil
	}
	if len(all) == 0 {
		return err
	}
	var names []string
	for _, t := range all {
		names = append(names, t.Name)
	}
	return cli.Hint(fmt.Errorf("the inventory has no test bed, but the cluster has tenants: %s", strings.Join(names, ", ")),
		"set testbed: true again, or remove each with kubeinit tenant remove")
}

// noTestbed removes the objects of a test bed that kubeinit installed.
type noTestbed struct{ api *kube.Client }

// String is the title of the step.
func (*noTestbed) String() string { return "no test bed" }

// Observe reports a change if the test bed is installed. It fails while there are tenants or Planets, which would be lost.
func (n *noTestbed) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	installed, err := tenant.Installed(ctx, n.api)
	if errors.Is(err, kube.ErrNoCluster) {
		return nil, nil
	}
	if !installed {
		return nil, err
	}
	if err := checkNoTenants(ctx, n.api); err != nil {
		return nil, err
	}
	// Planets can be listed only if their CustomResourceDefinition exists.
	const resource = "planets.planetmesh.io"
	crd, err := n.api.Kubectl(ctx, "get", "crd", resource, "--ignore-not-found", "-o", "name")
	var planets string
	if crd != "" {
		planets, err = n.api.Kubectl(ctx, "get", resource, "--all-namespaces", "-o", `jsonpath={range .items[*]} {.metadata.namespace}/{.metadata.name}{end}`)
	}
	if planets != "" {
		return nil, cli.Hint(fmt.Errorf("the inventory has no test bed, but the cluster has Planets:%s", planets),
			"set testbed: true again, or delete them: kubectl delete planets --all --all-namespaces")
	}
	return []phase.Change{{What: "test bed: Planet resource, namespace " + planetapi.Namespace + ", roles and policies for tenants", From: "installed", To: "removed"}}, err
}

// Apply deletes the objects. tenant.Policy goes last, because Observe detects the test bed by one of its objects. An
// interrupted removal is thus repeated.
func (n *noTestbed) Apply(ctx context.Context, _ host.Host, _ func(string)) error {
	remove := []string{"delete", "--ignore-not-found", "--wait=false"}
	if err := n.api.Input(ctx, planetapi.Manifest(AgentImage), remove...); err != nil {
		return err
	}
	// In kubectl's syntax, the final "-" removes the annotation.
	if _, err := n.api.Kubectl(ctx, "annotate", "nodes", "--all", isolation.Annotation+"-"); err != nil {
		return err
	}
	return n.api.Input(ctx, tenant.Policy, remove...)
}

// Verify observes again.
func (n *noTestbed) Verify(ctx context.Context, h host.Host) error { return action.Verify(ctx, h, n) }

// Undo does nothing.
func (*noTestbed) Undo(context.Context, host.Host) error { return nil }
