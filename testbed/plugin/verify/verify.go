// Package verify shows that an installation of the test bed delays packets, or names the likely reason why it does not.
//
// The self-test creates a Planet with two sites and a pod in each site.
// It then measures the RTT between the pods, both directly and through a Service.
package verify

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"text/template"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

const (
	name   = "self-test"                                 // of the Planet and the Service, and the prefix of the pods' names
	label  = planetapi.Group + "/" + name                // on all objects of the self-test
	agents = "app.kubernetes.io/name=" + planetapi.Agent // selects the pods of the agents

	// target is the emulated RTT. It is above the RTT of a terrestrial path, so only the agents can cause it.
	// tolerance only has to tell a delay in both directions from a delay in one direction; each run judges the accuracy.
	target    = 500 * time.Millisecond
	tolerance = target / 10
	// settle is how long the webhook and the Service may take to work after their pods are ready.
	settle = 30 * time.Second
)

// objects is the template of the two pods and of the Service.
//
//go:embed objects.yaml
var objects string

// planet is the Planet of the self-test in JSON: two sites with half of target as the delay in each direction.
var planet = fmt.Sprintf(`{"apiVersion": %q, "kind": "Planet", "metadata": {"name": %q, "labels": {%q: "true"}}, "spec": {
"podSelector": {"matchLabels": {%[3]q: "true"}}, "minPods": 2, "sites": [{"name": "site-0"}, {"name": "site-1"}],
"links": [{"from": "site-0", "to": "site-1", "delay": %[4]q}]}}`, planetapi.APIVersion, name, label, target/2)

// Test is the self-test of one cluster.
type Test struct {
	Client   *kubectl.Client // for planetapi.Namespace
	Image    string          // the planet-agent image, which the two pods run
	Timeout  time.Duration   // the limit of each wait for pods
	Progress io.Writer
}

// Run waits for the controller and the agents, and measures the RTT between two pods. It deletes what it has created.
func (t Test) Run(ctx context.Context) (err error) {
	for _, workload := range []string{"deployment/" + planetapi.Controller, "daemonset/" + planetapi.Agent} {
		if err := t.Client.Run(ctx, nil, t.Progress, "rollout", "status", workload, "--timeout="+t.Timeout.String()); err != nil {
			return t.explain(ctx, fmt.Errorf("%s: %w", workload, err))
		}
	}
	if err := t.clean(ctx); err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Minute)
		defer cancel()
		t.printAgentErrors(ctx)
		if err = errors.Join(err, t.clean(ctx)); err != nil {
			err = fmt.Errorf("self-test: %w", err)
		}
	}()
	if err := t.create(ctx); err != nil {
		return err
	}
	var server netip.Addr
	checkInEffect := func() (err error) {
		server, err = t.inEffect(ctx)
		return err
	}
	if err := poll(ctx, t.Timeout, checkInEffect); err != nil {
		return t.explain(ctx, err)
	}
	var service struct {
		Spec struct{ ClusterIP netip.Addr }
	}
	if err := t.Client.Get(ctx, "/api/v1/namespaces/"+planetapi.Namespace+"/services/"+name, &service); err != nil {
		return err
	}
	for _, p := range []path{{"directly", server, directCauses}, {"through a Service", service.Spec.ClusterIP, serviceCauses}} {
		if err := poll(ctx, settle, func() error { return t.measure(ctx, p) }); err != nil {
			return err
		}
	}
	return nil
}

// clean deletes the objects of the self-test, also those that an earlier self-test has left.
func (t Test) clean(ctx context.Context) error {
	resources := []string{"pods", "services", planetapi.Resource + "." + planetapi.Group}
	_, err := t.Client.Delete(ctx, resources, label, "true")
	return cli.Hint(err, "kubectl -n "+planetapi.Namespace+" delete "+strings.Join(resources, ",")+" -l "+label)
}

// create creates the Planet, and the pods on the last two nodes by name, which in most clusters are workers.
func (t Test) create(ctx context.Context) error {
	pods, err := t.Client.Pods(ctx, agents)
	if err != nil {
		return err
	}
	var nodes []string
	for _, p := range pods {
		if p.Ready() && !p.Metadata.Terminating() {
			nodes = append(nodes, p.Spec.NodeName)
		}
	}
	slices.Sort(nodes)
	if len(nodes) == 0 {
		return cli.Hint(errors.New("no node runs an agent"), "the test bed needs Linux nodes: kubectl get nodes -o wide")
	}
	nodes = []string{nodes[max(0, len(nodes)-2)], nodes[len(nodes)-1]} // a single node gets both pods
	fmt.Fprintf(t.Progress, "self-test: emulating an RTT of %d ms between pods on %s and %s\n", target.Milliseconds(), nodes[0], nodes[1])
	var list bytes.Buffer
	if err := template.Must(template.New("").Parse(objects)).Execute(&list, map[string]any{"Port": sidecar.Port, "Nodes": nodes, "Image": t.Image}); err != nil {
		return err
	}
	// The controller's webhook may not answer yet, so the creation is retried.
	if err := poll(ctx, settle, func() error { return t.Client.Create(ctx, []byte(planet)) }); err != nil {
		return t.explain(ctx, err)
	}
	return t.Client.Create(ctx, list.Bytes())
}

// inEffect returns the address of the second pod once both pods are ready and the Planet is active.
// Until then, it returns an error that says what the Planet waits for.
func (t Test) inEffect(ctx context.Context) (netip.Addr, error) {
	p, err := t.Client.Planet(ctx, name)
	if err != nil {
		return netip.Addr{}, err
	}
	pods, err := t.Client.Pods(ctx, label)
	if err != nil {
		return netip.Addr{}, err
	}
	ready := len(pods) == 2 && !slices.ContainsFunc(pods, func(p kubeobj.Pod) bool { return !p.Ready() })
	if !ready || p.Status.State != planetapi.Active {
		return netip.Addr{}, fmt.Errorf("the pods are not in effect: the Planet is %s: %s", cmp.Or(p.Status.State, "without a status"), p.Status.Message)
	}
	return pods[1].Status.PodIP, nil // the API server sorts by name
}

// path is a way from the first pod to the second.
type path struct {
	name   string
	to     netip.Addr
	causes causes
}

// measure sends probes from the first pod along a path. It returns an error with the likely cause if at least half of
// the probes are lost, or if their median RTT is outside the tolerance.
func (t Test) measure(ctx context.Context, p path) error {
	var out bytes.Buffer
	if err := t.Client.Run(ctx, nil, &out, "exec", name+"-0", "--", sidecar.Program, "probe", p.to.String()); err != nil {
		return cli.Hint(err, "experiments need kubectl exec: the API server must reach the kubelets on TCP port 10250")
	}
	samples, err := sidecar.ParseSamples(out.Bytes())
	if err != nil {
		return err
	}
	rtt, lost := sidecar.Median(samples)
	wrong := fmt.Errorf("the RTT %s is %d ms; want %d ms", p.name, rtt.Milliseconds(), target.Milliseconds())
	switch {
	case 2*lost >= len(samples):
		return cli.Hint(fmt.Errorf("%d of %d probes %s got no reply", lost, len(samples), p.name), p.causes.lost)
	case rtt < target-tolerance:
		return cli.Hint(wrong, p.causes.fast)
	case rtt > target+tolerance:
		return cli.Hint(wrong, "the nodes lack CPU time, or the real path between them is slower")
	}
	fmt.Fprintf(t.Progress, "self-test: %.1f ms %s\n", rtt.Seconds()*1000, p.name)
	return nil
}

// poll calls check until it succeeds, and returns its last error after the timeout.
func poll(ctx context.Context, timeout time.Duration, check func() error) error {
	for deadline := time.Now().Add(timeout); ; {
		if err := check(); err == nil || time.Now().After(deadline) {
			return err
		}
		if err := sleep.For(ctx, time.Second); err != nil {
			return err
		}
	}
}
