package steps

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
)

// prove adds what shows that the cluster does its work: every node, the way from
// the control planes into it, its way to the API, the pod network between nodes,
// and the cluster's DNS and API by their Services on every node. It comes last,
// because it watches the steps that are there.
func (b *builder) prove() {
	all := b.watch()
	// Without a pod network no node becomes ready: somebody else makes it, later.
	network := b.in.Inventory.Cluster.CNI.Mode != inventory.CNINone
	for _, h := range b.in.Inventory.Nodes() {
		n := &nodeProof{
			access: b.access, name: h.Name, address: h.NodeIP.String(), second: h.SecondIP,
			endpoint: b.in.Decisions.Endpoint.String(), ready: network,
		}
		on := slices.DeleteFunc(slices.Clone(all), func(w *watched) bool { return !b.concerns(w.step, h) })
		b.proof(h, "node", "proof of node "+h.Name, n.look, on)
	}
	if !network {
		return
	}
	first := b.controlPlanes()[0]
	var before []string
	if look := b.podProof(); look != nil {
		before = append(before, b.proof(first, "pods", "proof of the pod network", look.look, all))
		if s := b.in.Decisions.Second; s != nil {
			before = append(before, b.proof(first, "second-pods", "proof of the pod network of "+s.PodSupernet.String(), look.between(s.NodeRanges).look, all))
		}
	}
	before = append(before, b.proof(first, "coredns", "proof of CoreDNS", b.access.coreDNSWorks, all))
	for _, h := range b.in.Inventory.Nodes() {
		b.proofAfter(h, "services", "proof of DNS and API on node "+h.Name, b.serviceProof().look, all, before)
	}
}

// concerns reports whether a node can only work when a step is done: the steps
// of the node itself, of the first control plane, and of what leads to it.
func (b *builder) concerns(s phase.Step, node *inventory.Host) bool {
	first := b.controlPlanes()[0].Name
	if name, ok := strings.CutPrefix(s.ID, fmt.Sprintf("%s/%s/node-", phase.Policy, first)); ok {
		return name == node.Name
	}
	return s.Host == node.Name || s.Host == first && s.Phase != phase.Policy || !b.in.Inventory.Host(s.Host).IsNode()
}

// proof adds a proof that needs the steps that it is about, and returns its ID.
func (b *builder) proof(h *inventory.Host, name, what string, look func(context.Context, host.Host) error, on []*watched) string {
	var needs []string
	for _, w := range on {
		// A whole directory where that is the same, to be legible.
		need := w.step.ID
		if w.step.Phase != phase.Policy {
			need = fmt.Sprintf("%s/%s/", w.step.Phase, w.step.Host)
		}
		if !slices.Contains(needs, need) {
			needs = append(needs, need)
		}
	}
	return b.proofAfter(h, name, what, look, on, needs)
}

// proofAfter adds a proof that needs others, which need what all are about.
func (b *builder) proofAfter(h *inventory.Host, name, what string, look func(context.Context, host.Host) error, on []*watched, needs []string) string {
	p := &tested{look: look, on: on, hosts: b.in.Hosts, wait: proofWait, pause: proofPause}
	return b.add(phase.Prove, h.Name, name, action.Check{Name: what, Look: p.prove}, needs...)
}

// How long something that was just begun may take, and the pause between looks.
const (
	proofWait  = 2 * time.Minute
	proofPause = 2 * time.Second
)

// tested is a look at what works only once the steps are done that it is about.
// Observing it never changes anything; a plan looks as well.
type tested struct {
	look        func(context.Context, host.Host) error
	on          []*watched
	hosts       map[string]host.Host
	wait, pause time.Duration
}

// prove returns why it does not work, if it should: nothing as long as a step
// is still to be done, so that a plan can be made for what is broken.
func (p *tested) prove(ctx context.Context, h host.Host) error {
	if p.isOpen() {
		return ctx.Err() // whatever a look, which may take long, would say
	}
	err := p.look(ctx, h)
	if err == nil || !p.due(ctx) {
		return ctx.Err()
	}
	began := time.Now()
	for time.Since(began) < p.wait {
		if _, hopeless := errors.AsType[*hopelessError](err); hopeless {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(p.pause):
		}
		if err = p.look(ctx, h); err == nil {
			return nil
		}
	}
	return fmt.Errorf("not within %v: %w", p.wait, err)
}

// due reports whether every step is done that the proof is about. An execution
// has done them before, since they are its needs; a plan may not even have looked.
func (p *tested) due(ctx context.Context) bool {
	if p.isOpen() {
		return false
	}
	for _, w := range p.on {
		if !w.isDone(ctx, p.hosts[w.step.Host]) {
			return false
		}
	}
	return true
}

// isOpen reports whether a step is known that is still to be done.
func (p *tested) isOpen() bool { return slices.ContainsFunc(p.on, (*watched).isOpen) }

// hopelessError is what does not become better by waiting.
type hopelessError struct{ error }

// Unwrap gives the cause.
func (e *hopelessError) Unwrap() error { return e.error }

// watched is the action of a step, which remembers in this run whether there was
// something to do when it was looked at last. Proofs want to know: in a plan what
// is broken is to be repaired, in an execution it is a failure.
type watched struct {
	phase.Action
	step phase.Step // as it was

	mu   sync.Mutex // guards all below, and is not held while the host is asked
	seen bool
	open bool
}

// watch watches all steps that there are.
func (b *builder) watch() []*watched {
	all := make([]*watched, len(b.steps))
	for i := range b.steps {
		all[i] = &watched{Action: b.steps[i].Action, step: b.steps[i]}
		b.steps[i].Action = all[i]
	}
	return all
}

// Observe looks.
func (w *watched) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	changes, err := w.Action.Observe(ctx, h)
	if err == nil {
		w.set(len(changes) > 0)
	}
	return changes, err
}

// Prove looks after Apply.
func (w *watched) Prove(ctx context.Context, h host.Host) error {
	err := w.Action.Prove(ctx, h)
	if err == nil {
		w.set(false)
	}
	return err
}

func (w *watched) set(open bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seen, w.open = true, open
}

func (w *watched) isOpen() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.open
}

// isDone looks if nobody has. What cannot be looked at is not done; the step
// itself says why.
func (w *watched) isDone(ctx context.Context, h host.Host) bool {
	w.mu.Lock()
	seen, open := w.seen, w.open
	w.mu.Unlock()
	if seen {
		return !open
	}
	changes, err := w.Observe(ctx, h)
	return err == nil && len(changes) == 0
}

// nodeProof shows that a node does its work.
type nodeProof struct {
	access        *access
	name, address string
	second        netip.Addr // of the other family, if the cluster has both
	endpoint      string     // of the API, NAME:PORT
	ready         bool       // it is to be Ready
}

func (n *nodeProof) look(ctx context.Context, h host.Host) error {
	plane, err := n.access.plane(ctx)
	if err != nil {
		return fmt.Errorf("node %s: %w", n.name, err)
	}
	if err := n.registered(ctx, plane); err != nil {
		return err
	}
	return errors.Join(n.reached(ctx, plane), n.reaches(ctx, h))
}

// registered looks at what the API knows.
func (n *nodeProof) registered(ctx context.Context, plane host.Host) error {
	c := kubectl("get", "node", n.name, "--ignore-not-found", "-o", "json")
	out, err := plane.Run(ctx, c)
	if err != nil {
		return fmt.Errorf("node %s: %w", n.name, err)
	}
	said := fmt.Sprintf("(%s: %s)", plane.Name(), strings.Join(c.Args, " "))
	if strings.TrimSpace(out.Stdout) == "" {
		return fmt.Errorf("node %s is not registered %s", n.name, said)
	}
	var node struct {
		Status struct {
			Addresses  []struct{ Type, Address string }
			Conditions conditions
		}
	}
	if err := json.Unmarshal([]byte(out.Stdout), &node); err != nil {
		return fmt.Errorf("node %s: %w %s", n.name, err, said)
	}
	var addresses []string
	for _, a := range node.Status.Addresses {
		if a.Type == "InternalIP" {
			addresses = append(addresses, a.Address)
		}
	}
	want := []string{n.address}
	if n.second.IsValid() {
		want = append(want, n.second.String())
	}
	if len(addresses) > 0 && !slices.Equal(addresses, want) {
		return &hopelessError{cli.Hint(fmt.Errorf("node %s has InternalIP %s, want %s %s", n.name, strings.Join(addresses, ", "), strings.Join(want, ", "), said),
			"kubeinit reset "+n.name+", then apply")}
	}
	ready, known := node.Status.Conditions.readiness()
	if known && ready.Status != "True" && n.ready {
		return cli.Hint(fmt.Errorf("node %s is not ready: %s: %s %s", n.name, ready.Reason, ready.Message, said), "on "+n.name+": journalctl -u kubelet")
	}
	if !known || len(addresses) == 0 {
		return fmt.Errorf("node %s has not reported yet %s", n.name, said)
	}
	return nil
}

// reached tries the way from the API servers into the node: the kubelet itself,
// logs and exec.
func (n *nodeProof) reached(ctx context.Context, plane host.Host) error {
	try := func(what, want string, args ...string) error {
		c := kubectl(args...)
		out, err := plane.Run(ctx, c)
		if err == nil && !strings.Contains(out.Stdout, want) {
			err = fmt.Errorf("%s: %s: got %q, want %q", plane.Name(), strings.Join(c.Args, " "), strings.TrimSpace(out.Stdout), want)
		}
		if err != nil {
			return cli.Hint(fmt.Errorf("node %s: %s: %w", n.name, what, err), "the control planes must reach port 10250 of "+n.address+": kubeinit check")
		}
		return nil
	}
	if err := try("kubelet", "ok", "get", "--raw", "/api/v1/nodes/"+n.name+"/proxy/healthz"); err != nil {
		return err
	}
	c := kubectl("-n", "kube-system", "get", "pods", "-l", "k8s-app=kube-proxy", "--field-selector", "spec.nodeName="+n.name+",status.phase=Running", "-o", "name")
	out, err := plane.Run(ctx, c)
	if err != nil {
		return fmt.Errorf("node %s: %w", n.name, err)
	}
	pods := strings.Fields(out.Stdout)
	if len(pods) == 0 {
		return fmt.Errorf("node %s: kube-proxy does not run there (%s: %s)", n.name, plane.Name(), strings.Join(c.Args, " "))
	}
	logs := try("logs", "", "-n", "kube-system", "logs", pods[0], "--tail", "1")
	exec := try("exec", "Kubernetes v", "-n", "kube-system", "exec", pods[0], "--", "/usr/local/bin/kube-proxy", "--version")
	return errors.Join(logs, exec)
}

// reaches tries the way from the node to the API, by the endpoint's name. The
// kubelet of a control plane may talk to its own API server, so the name is given.
func (n *nodeProof) reaches(ctx context.Context, h host.Host) error {
	_, err := h.Run(ctx, host.Command{Args: []string{
		"kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "--server", "https://" + n.endpoint, "--request-timeout", "15s", "get", "--raw", "/readyz",
	}})
	if err != nil {
		return fmt.Errorf("node %s: the API at %s: %w", n.name, n.endpoint, err)
	}
	return nil
}

// coreDNSWorks looks whether all replicas of CoreDNS are there.
func (a *access) coreDNSWorks(ctx context.Context, _ host.Host) error {
	plane, err := a.plane(ctx)
	if err != nil {
		return fmt.Errorf("CoreDNS: %w", err)
	}
	c := kubectl("-n", "kube-system", "get", "deployment", "coredns", "-o", "json")
	out, err := plane.Run(ctx, c)
	if err != nil {
		return fmt.Errorf("CoreDNS: %w", err)
	}
	said := fmt.Sprintf("(%s: %s)", plane.Name(), strings.Join(c.Args, " "))
	var d struct {
		Metadata struct{ Generation int64 }
		Spec     struct{ Replicas int }
		Status   struct {
			ObservedGeneration                 int64
			UpdatedReplicas, AvailableReplicas int
		}
	}
	if err := json.Unmarshal([]byte(out.Stdout), &d); err != nil {
		return fmt.Errorf("CoreDNS: %w %s", err, said)
	}
	if d.Status.ObservedGeneration < d.Metadata.Generation || d.Spec.Replicas < 1 ||
		min(d.Status.UpdatedReplicas, d.Status.AvailableReplicas) < d.Spec.Replicas {
		return cli.Hint(fmt.Errorf("CoreDNS: %d of %d replicas are up to date and %d available %s", d.Status.UpdatedReplicas, d.Spec.Replicas, d.Status.AvailableReplicas, said),
			"kubectl -n kube-system describe pods -l k8s-app=kube-dns")
	}
	return nil
}
