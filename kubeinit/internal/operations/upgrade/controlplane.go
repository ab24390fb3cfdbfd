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

// kubeadmUnit is the transient unit in which kubeadm upgrades a host.
const kubeadmUnit = "kubeadm-upgrade"

// planeUpgrade has kubeadm upgrade a control plane: etcd, API server, controller manager and
// scheduler, with their certificates. If one does not come up, kubeadm rolls back itself.
type planeUpgrade struct {
	api     *kube.Client
	cluster kubeadm.Cluster
	of      *inventory.Host
	step    string // its own ID, by which the journal knows it
	first   bool   // it also updates the ConfigMap kubeadm-config
}

// String names the command.
func (p *planeUpgrade) String() string { return "kubeadm upgrade " + p.verb()[0] }

func (p *planeUpgrade) verb() []string {
	if p.first {
		return []string{"apply", "--yes"}
	}
	return []string{"node"}
}

// versionedComponents have the Kubernetes version as their image tag.
var versionedComponents = []string{"kube-apiserver", "kube-controller-manager", "kube-scheduler"}

// runs returns the version of the first component that is not at the target version, or "".
func (p *planeUpgrade) runs(ctx context.Context, h host.Host) (string, error) {
	for _, name := range versionedComponents {
		file := "/etc/kubernetes/manifests/" + name + ".yaml"
		text, err := h.ReadFile(ctx, file)
		if err != nil {
			return "", err
		}
		is := kubeadm.ManifestVersion(text)
		if is == "" {
			return "", fmt.Errorf("%s: %s is not as kubeadm writes it: it names no version of Kubernetes", h.Name(), file)
		}
		if is != p.cluster.Version.Tag() {
			return is, nil
		}
	}
	return "", nil
}

// behind reports whether kubeadm must run, and the current version. kubeadm replaces the
// manifests first, so an interrupted run must be repeated even if they are new.
func (p *planeUpgrade) behind(ctx context.Context, h host.Host) (from string, yes bool, err error) {
	if from, err = p.runs(ctx, h); err != nil || from != "" {
		return from, err == nil, err
	}
	log, err := journal.Open(ctx, h)
	if err != nil {
		return "", false, err
	}
	return "", log.Interrupted(p.step), nil
}

// Observe reads the manifests and the journal.
func (p *planeUpgrade) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	from, behind, err := p.behind(ctx, h)
	if err != nil || !behind {
		return nil, err
	}
	return []phase.Change{{What: "control plane " + p.of.Name, From: from, To: p.cluster.Version.Tag()}}, nil
}

// Apply runs kubeadm once etcd is healthy, because a member restarts.
func (p *planeUpgrade) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if _, err := journal.From(ctx); err != nil {
		return err
	}
	if running, err := kube.UnitActive(ctx, h, kubeadmUnit); err != nil {
		return err
	} else if !running {
		if err := kube.Poll(ctx, kube.ReadyTimeout, func() error { return p.api.CheckEtcd(ctx) }); err != nil {
			return err
		}
	}
	// The add-ons have a step of their own, which goes by the version of kube-proxy. Without kube-proxy,
	// kubeadm upgrades CoreDNS together with the last control plane.
	skip := "addon"
	if p.api.Removed(ctx, kube.KubeProxy) && !dnsRemoved(ctx, p.api) {
		skip = "addon/kube-proxy"
	}
	if err := kubeadmUpgrade(ctx, h, p.cluster, log, append(p.verb(), "--skip-phases", skip)...); err != nil {
		return err
	}
	return kube.WaitReady(ctx, kube.ReadyTimeout, p.of, h)
}

// Verify queries the version of the host's own API server.
func (p *planeUpgrade) Verify(ctx context.Context, h host.Host) error {
	fix := "on " + p.of.Name + ": ls /etc/kubernetes/tmp   # where kubeadm keeps the previous manifests"
	from, err := p.runs(ctx, h)
	if err != nil {
		return cli.Hint(fmt.Errorf("read the version of control plane %s: %w", p.of.Name, err), fix)
	}
	if from != "" {
		return cli.Hint(fmt.Errorf("%s still runs %s", p.of.Name, from), fix)
	}
	server := "https://" + netip.AddrPortFrom(p.of.NodeIP, kubeadm.APIPort).String()
	out, err := h.Run(ctx, kube.Kubectl("--server", server, "get", "--raw", "/version"))
	if err != nil {
		return err
	}
	var is struct{ GitVersion string }
	if err := json.Unmarshal([]byte(out.Stdout), &is); err != nil || is.GitVersion != p.cluster.Version.Tag() {
		return fmt.Errorf("the API server of %s reports %.200q, want %s", p.of.Name, strings.TrimSpace(out.Stdout), p.cluster.Version.Tag())
	}
	return nil
}

// Undo does nothing: Kubernetes does not support downgrades.
func (*planeUpgrade) Undo(context.Context, host.Host) error { return nil }
