package steps

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
)

// initialise makes the first control plane.
func (b *Builder) initialise() *credentials {
	first := b.controlPlanes()[0]
	c := &credentials{api: b.api, cluster: b.cluster, node: b.node(first), random: b.in.Random}
	b.steps.Add(phase.Init, first.Name, "kubeadm", &member{api: b.api, credentials: c, node: b.node(first), first: true}, append(needsOf(first.Name), fmt.Sprintf("%s/%s/", phase.Decide, first.Name))...)
	b.steps.Last().UndoOnFailure, b.steps.Last().Stays = true, true
	return c
}

// join adds the other control planes one at a time, and the workers in parallel with them.
// Workers wait for the second control plane: while it joins, etcd has two members of which one
// does not respond yet, so writes fail, and the more kubelets try meanwhile the longer each
// waits.
func (b *Builder) join(c *credentials) {
	planes := b.controlPlanes()
	begun := fmt.Sprintf("%s/%s/kubeadm", phase.Init, planes[0].Name)
	before := b.steps.Add(phase.Init, planes[0].Name, "kubeadm-config", b.KubeadmConfig(), begun)
	for i, h := range planes[1:] {
		before = b.steps.Add(phase.JoinCP, h.Name, "kubeadm", &member{api: b.api, credentials: c, node: b.node(h)}, append(needsOf(h.Name), fmt.Sprintf("%s/%s/", phase.Decide, h.Name), before)...)
		b.steps.Last().UndoOnFailure, b.steps.Last().Stays, b.steps.Last().Retry = true, true, planeRetries
		if i == 0 {
			begun = before
		}
	}
	for _, h := range b.in.Inventory.Nodes() {
		if !h.Is(inventory.ControlPlane) {
			b.steps.Add(phase.Join, h.Name, "kubeadm", &member{api: b.api, credentials: c, node: b.node(h)}, append(needsOf(h.Name), begun)...)
			b.steps.Last().UndoOnFailure, b.steps.Last().Stays = true, true
		}
	}
}

// planeRetries is how often a control plane retries its join. kubeadm gives up if etcd, just
// after a member was added, once fails to list its members within two seconds (listMembers in
// Kubernetes 1.34).
const planeRetries = 2

// joined is the step that makes a host a node.
func (b *Builder) joined(h *inventory.Host) string {
	p := phase.Join
	switch {
	case h.Name == b.controlPlanes()[0].Name:
		p = phase.Init
	case h.Is(inventory.ControlPlane):
		p = phase.JoinCP
	}
	return fmt.Sprintf("%s/%s/kubeadm", p, h.Name)
}

// member runs kubeadm init or kubeadm join on one host. The first host joins too if a cluster
// exists, as when it was lost and has come back.
type member struct {
	api         *kube.Client
	credentials *credentials // nil if the action is only undone
	node        kubeadm.Node
	first       bool
}

// String names the command.
func (m *member) String() string {
	if m.first {
		return "kubeadm init"
	}
	return "kubeadm join"
}

// verb is what kubeadm is to do now.
func (m *member) verb(ctx context.Context) (string, error) {
	if !m.first {
		return "join", nil
	}
	if exists, err := m.api.InitialisedElsewhere(ctx, m.node.Name); err != nil || exists {
		return "join", err
	}
	return "init", nil
}

// unitOf is the name of the transient unit: a killed kubeinit finds it again.
func unitOf(verb string) string { return "kubeadm-" + verb }

// Observe asks the API whether the host is a node, and the host whether it is
// one of this cluster.
func (m *member) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	what := "control plane"
	if !m.node.ControlPlane {
		what = "worker"
	}
	change := []phase.Change{{What: "node " + m.node.Name, To: what + " at " + m.node.Address.String()}}
	running, err := kube.KubeadmActive(ctx, h)
	if err != nil || running {
		return change, err
	}
	if _, err := h.Stat(ctx, "/etc/kubernetes/kubelet.conf"); err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			return change, nil
		}
		return nil, err
	}
	address, err := m.registered(ctx)
	switch {
	case errors.Is(err, kube.ErrNoCluster):
		return nil, fmt.Errorf("%s belongs to a cluster, but no control plane of the inventory does: kubeinit reset %s", h.Name(), h.Name())
	case err != nil:
		return nil, err
	case address == "":
		return change, nil // kubeadm did not finish
	case address != m.node.Addresses():
		return nil, fmt.Errorf("node %s has InternalIP %s, want %s: kubeinit reset %s, then apply", m.node.Name, address, m.node.Addresses(), h.Name())
	}
	return nil, nil
}

// registered returns the node's InternalIP (two, separated by a space, with dual-stack), or ""
// if kubeadm has not finished for it.
func (m *member) registered(ctx context.Context) (string, error) {
	const form = `{.status.addresses[?(@.type=="InternalIP")].address}{" "}{.metadata.labels}`
	out, err := m.api.Kubectl(ctx, "get", "node", m.node.Name, "--ignore-not-found", "-o", "jsonpath="+form)
	if err != nil {
		return "", err
	}
	at := max(strings.IndexByte(out, '{'), 0)
	address, text := strings.TrimSpace(out[:at]), out[at:]
	if at == 0 {
		address = strings.TrimSpace(out)
	}
	if address == "" || !m.node.ControlPlane {
		return address, nil
	}
	// The label is what kubeadm gives a control plane last.
	var labels map[string]string
	if err := json.Unmarshal([]byte(text), &labels); err != nil {
		return "", fmt.Errorf("labels of node %s: %w", m.node.Name, err)
	}
	if _, last := labels[kubeadm.ControlPlaneTaint]; !last {
		return "", nil
	}
	err = m.complete(ctx, &address)
	return address, err
}

// complete empties address if init has not come to its last phase, the addons.
func (m *member) complete(ctx context.Context, address *string) error {
	if !m.first {
		return nil
	}
	out, err := m.api.Kubectl(ctx, "-n", "kube-system", "get", "daemonset/kube-proxy", "deployment/coredns", "--ignore-not-found", "-o", "name")
	if err == nil && len(strings.Fields(out)) < 2 {
		*address = ""
	}
	return err
}

// Apply runs kubeadm as a unit that outlives the connection.
func (m *member) Apply(ctx context.Context, h host.Host, log func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	if err := m.recordCleanup(ctx, h, intent); err != nil {
		return err
	}
	verb, err := m.verb(ctx)
	if err != nil {
		return err
	}
	running, err := kube.UnitActive(ctx, h, unitOf(verb))
	if err != nil {
		return err
	}
	if _, err := h.Stat(ctx, "/etc/kubernetes/kubelet.conf"); err == nil && !running {
		log("running kubeadm reset to remove an earlier attempt")
		if _, err := h.Run(ctx, host.Command{Args: []string{"kubeadm", "reset", "--force"}, Output: log}); err != nil {
			return err
		}
	}
	if verb == "init" {
		text, err := m.credentials.config(m.node)
		if err != nil {
			return err
		}
		err = m.run(ctx, h, verb, text, log, "--upload-certs", "--skip-token-print", "--skip-certificate-key-print")
		if err == nil && !running { // a unit that was already running has the secrets of an earlier run
			m.credentials.initialised()
		}
		return err
	}
	d, err := m.credentials.discovery(ctx)
	if err != nil {
		return err
	}
	text, err := kubeadm.Join(m.credentials.cluster, m.node, d)
	if err != nil {
		return err
	}
	way, err := d.Kubeconfig(m.credentials.cluster)
	if err != nil {
		return err
	}
	return kube.WithConfig(ctx, h, "discovery", way, func(string) error { return m.run(ctx, h, verb, text, log) })
}

// run runs a command of kubeadm with its configuration.
func (m *member) run(ctx context.Context, h host.Host, verb string, text []byte, log func(string), options ...string) error {
	// The file name is part of the command, so that a running unit is recognised and followed.
	return kube.WithConfig(ctx, h, verb, text, func(file string) error {
		args := append([]string{"kubeadm", verb, "--config", file}, options...)
		if skip := kubeadm.IgnoredPreflightErrors(m.credentials.cluster.Version, m.credentials.cluster.AllowCgroupV1); len(skip) > 0 {
			args = append(args, "--ignore-preflight-errors="+strings.Join(skip, ","))
		}
		_, err := host.RunUnit(ctx, h, unitOf(verb), host.Command{Args: args, Output: log})
		return err
	})
}

// Poll interval and timeout for the node's registration.
const (
	memberPause = time.Second
	memberWait  = 2 * time.Minute
)

// Verify waits until the API says so.
func (m *member) Verify(ctx context.Context, h host.Host) error {
	ctx, cancel := context.WithTimeout(ctx, memberWait)
	defer cancel()
	for {
		address, err := m.registered(ctx)
		switch {
		case err == nil && address == m.node.Addresses():
			return nil
		case err == nil && address != "":
			return fmt.Errorf("node %s has InternalIP %s, want %s", m.node.Name, address, m.node.Addresses())
		}
		select {
		case <-ctx.Done():
			return errors.Join(fmt.Errorf("node %s did not register in %v", m.node.Name, memberWait), err)
		case <-time.After(memberPause):
		}
	}
}

// Undo removes the node from the cluster and everything from the host.
func (m *member) Undo(ctx context.Context, h host.Host) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	if err := errors.Join(host.StopUnit(ctx, h, unitOf("init")), host.StopUnit(ctx, h, unitOf("join"))); err != nil {
		return err
	}
	// kubeadm reset takes a control plane out of etcd while the API answers.
	if err := intent.Restore(ctx); err != nil {
		return err
	}
	if _, err := m.api.Kubectl(ctx, "delete", "node", m.node.Name, "--ignore-not-found"); err != nil && !errors.Is(err, kube.ErrNoCluster) {
		return fmt.Errorf("remove node %s: %w", m.node.Name, err)
	}
	return nil
}

// recordCleanup stores the rollback script in the journal. It removes what kubeadm, the
// kubelet, pods and kube-proxy add to the host's current state.
func (m *member) recordCleanup(ctx context.Context, h host.Host, intent *journal.Intent) error {
	out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", observeScript}})
	if err != nil {
		return err
	}
	return intent.Keep(ctx, journal.Before{
		Type: journal.TypeCommand, Name: m.String(),
		Commands: [][]string{{"sh", "-c", cleanScript(out.Stdout)}},
	})
}

// ResetSteps returns the steps with which hosts leave a cluster whose decisions are unknown.
// They are only for phase.Executor.Undo.
func ResetSteps(inv *inventory.Inventory, hosts map[string]host.Host) []phase.Step {
	a := kube.NewClient(inv, hosts, "")
	var out []phase.Step
	for _, h := range inv.Nodes() {
		for _, p := range []phase.Name{phase.Init, phase.JoinCP, phase.Join} {
			out = append(out, phase.Step{
				ID: fmt.Sprintf("%s/%s/kubeadm", p, h.Name), Phase: p, Host: h.Name,
				Action: &member{api: a, node: kubeadm.Node{Name: h.Name, Address: h.NodeIP, ControlPlane: h.Is(inventory.ControlPlane)}, first: p == phase.Init},
			})
		}
	}
	return out
}
