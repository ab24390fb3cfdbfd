package upgrade

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// kubeadmUnit is the transient systemd unit in which kubeadm upgrades a host. In that unit, kubeadm keeps running when
// kubeinit is interrupted.
const kubeadmUnit = "kubeadm-upgrade"

// planeUpgrade runs kubeadm to upgrade a control plane: etcd, API server, controller manager and scheduler, with their
// certificates. If a component does not start, kubeadm itself restores the previous manifests.
type planeUpgrade struct {
	api     *kube.Client
	cluster kubeadm.Cluster
	node    *inventory.Host
	step    string // the ID of this step in the host's journal
	first   bool   // the first control plane, whose upgrade also updates the ConfigMap kubeadm-config
}

// String names the command.
func (p *planeUpgrade) String() string { return "kubeadm upgrade " + p.verb()[0] }

// verb returns the words after "kubeadm upgrade". The first control plane needs another subcommand than the others.
func (p *planeUpgrade) verb() []string {
	if p.first {
		return []string{"apply", "--yes"}
	}
	return []string{"node"}
}

// versionedComponents have the Kubernetes version as their image tag.
var versionedComponents = []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler"}

// manifestVersion returns the Kubernetes version in the static pod manifests of a host. If the manifests are upgraded only
// in part, the result is the version of the first manifest that does not have the target version.
func (p *planeUpgrade) manifestVersion(ctx context.Context, h host.Host) (string, error) {
	for _, name := range versionedComponents {
		file := "/etc/kubernetes/manifests/" + name + ".yaml"
		text, err := h.ReadFile(ctx, file)
		if err != nil {
			return "", err
		}
		version := kubeadm.ManifestVersion(text)
		if version == "" {
			return "", fmt.Errorf("%s: %s is not as kubeadm writes it: it names no version of Kubernetes", h.Name(), file)
		}
		if version != p.target() {
			return version, nil
		}
	}
	return p.target(), nil
}

// target returns the target version as an image tag, such as v1.34.4.
func (p *planeUpgrade) target() string { return p.cluster.Version.Tag() }

// Observe reports a change if kubeadm must run on the host. kubeadm replaces the manifests before its other work, so an
// interrupted upgrade must be repeated even if the manifests have the target version.
func (p *planeUpgrade) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	version, err := p.manifestVersion(ctx, h)
	if err != nil {
		return nil, err
	}
	change := phase.Change{What: "control plane " + p.node.Name, To: p.target()}
	if version != p.target() {
		change.From = version
		return []phase.Change{change}, nil
	}
	log, err := journal.Open(ctx, h)
	if err != nil {
		return nil, err
	}
	if log.Interrupted(p.step) {
		return []phase.Change{change}, nil
	}
	return nil, nil
}

// Apply runs kubeadm, and waits until the control plane is ready.
func (p *planeUpgrade) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	if err := p.waitForEtcd(ctx, h); err != nil {
		return err
	}
	args := append(p.verb(), "--skip-phases", p.skippedPhase(ctx))
	if err := kubeadmUpgrade(ctx, h, p.cluster, log, args...); err != nil {
		return err
	}
	return kube.WaitReady(ctx, kube.ReadyTimeout, p.node, h)
}

// waitForEtcd waits until etcd is healthy. kubeadm restarts the host's etcd member, which could cost the quorum while
// another member is down.
//
// If kubeadm is still running from an interrupted run of kubeinit, the upgrade has begun, and kubeadm may be restarting
// the member right now. waitForEtcd then returns at once, and Apply follows the running kubeadm.
func (p *planeUpgrade) waitForEtcd(ctx context.Context, h host.Host) error {
	kubeadmRunning, err := kube.UnitActive(ctx, h, kubeadmUnit)
	if err != nil {
		return err
	}
	if kubeadmRunning {
		return nil
	}
	return kube.Poll(ctx, kube.ReadyTimeout, func() error { return p.api.CheckEtcd(ctx) })
}

// skippedPhase returns the phase of kubeadm that the upgrade of a control plane leaves out.
//
// Normally kubeadm skips both add-ons, because a later step (see addons) upgrades them.
//
// The exception is a cluster from which an administrator has removed kube-proxy but not CoreDNS. The later step tells
// from the version of kube-proxy whether it has work, so it would leave CoreDNS old. In such a cluster, kubeadm skips
// only kube-proxy, and upgrades CoreDNS together with the last control plane.
func (p *planeUpgrade) skippedPhase(ctx context.Context) string {
	if p.api.Removed(ctx, kube.KubeProxy) && !dnsRemoved(ctx, p.api) {
		return "addon/kube-proxy"
	}
	return "addon"
}

// Verify checks that the manifests and the host's own API server have the target version.
func (p *planeUpgrade) Verify(ctx context.Context, h host.Host) error {
	fix := "on " + p.node.Name + ": ls /etc/kubernetes/tmp   # where kubeadm keeps the previous manifests"
	version, err := p.manifestVersion(ctx, h)
	if err != nil {
		return cli.Hint(fmt.Errorf("read the version of control plane %s: %w", p.node.Name, err), fix)
	}
	if version != p.target() {
		return cli.Hint(fmt.Errorf("%s still runs %s", p.node.Name, version), fix)
	}
	server := "https://" + netip.AddrPortFrom(p.node.NodeIP, kubeadm.APIPort).String()
	out, err := h.Run(ctx, kube.Kubectl("--server", server, "get", "--raw", "/version"))
	if err != nil {
		return err
	}
	var reply struct{ GitVersion string }
	err = json.Unmarshal([]byte(out.Stdout), &reply)
	if err != nil || reply.GitVersion != p.target() {
		return fmt.Errorf("the API server of %s reports %.200q, want %s", p.node.Name, strings.TrimSpace(out.Stdout), p.target())
	}
	return nil
}

// Undo does nothing: Kubernetes does not support downgrades.
func (*planeUpgrade) Undo(context.Context, host.Host) error { return nil }

// kubeadmUpgrade runs "kubeadm upgrade VERB..." in a transient systemd unit, which outlives the SSH connection.
func kubeadmUpgrade(ctx context.Context, h host.Host, c kubeadm.Cluster, log func(string), verb ...string) error {
	text, err := kubeadm.Upgrade(c)
	if err != nil {
		return err
	}
	// The file name is part of the command, so that units of different target versions differ.
	return kube.WithConfig(ctx, h, "upgrade-"+c.Version.Tag(), text, func(file string) error {
		args := append(append([]string{"kubeadm", "upgrade"}, verb...), "--config", file)
		_, err := host.RunUnit(ctx, h, kubeadmUnit, host.Command{Args: args, Output: log})
		return err
	})
}
