package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"regexp"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// A cluster cannot change its pod range, and the default has changed between releases. If an inventory omits podSupernet,
// the control planes are therefore asked, and the default holds only if they have no cluster.

// FindPodSupernet logs in to the control planes if the inventory omits podSupernet, and sets the range that the cluster has.
func FindPodSupernet(ctx context.Context, c Console, file string, inv *inventory.Inventory) (err error) {
	if !inv.Cluster.PodSupernetOmitted {
		return nil
	}
	hosts, closeAll, err := c.Connect(inv)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeAll()) }()
	planes := controlPlanes(inv, hosts)
	host.Login(ctx, slices.Values(planes))
	return adoptPodSupernet(ctx, file, inv, planes, c.Warn)
}

// adoptPodSupernet gives an inventory without podSupernet the range of the first control plane that has one.
// It warns if the default stays although a control plane could not be read.
func adoptPodSupernet(ctx context.Context, file string, inv *inventory.Inventory, planes []host.Host, warn func(string)) error {
	if !inv.Cluster.PodSupernetOmitted {
		return nil
	}
	unread := ""
	for _, h := range planes {
		installed, err := readPodSupernet(ctx, h)
		if err != nil {
			unread = h.Name()
		} else if installed.IsValid() {
			return keepPodSupernet(file, inv, installed)
		}
	}
	if unread != "" {
		warn(fmt.Sprintf("%s has no podSupernet, and %s does not say whether a cluster exists; assuming %s, as for a new cluster",
			file, unread, inv.Cluster.PodSupernet))
	}
	return context.Cause(ctx)
}

// keepPodSupernet is Inventory.KeepPodSupernet with the exit code and the hint of a command.
func keepPodSupernet(file string, inv *inventory.Inventory, installed netip.Prefix) error {
	err := inv.KeepPodSupernet(file, installed)
	return cli.Faults(cli.Hint(err, fmt.Sprintf("the cluster has the podSupernet %s, which cannot change", installed)))
}

// clusterCIDR finds the first pod range in the manifest that kubeadm writes for the controller manager.
var clusterCIDR = regexp.MustCompile(`--cluster-cidr=([0-9a-f.:/]+)`)

// readPodSupernet returns the pod range of a control plane, or the zero value if the host has no installation.
// The decisions exist before kubeadm runs, and the manifest remains if the decisions are lost.
func readPodSupernet(ctx context.Context, h host.Host) (netip.Prefix, error) {
	ctx, cancel := context.WithTimeout(ctx, reachWait)
	defer cancel()
	text, err := h.ReadFile(ctx, kube.DecisionsFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return netip.Prefix{}, err
	}
	if d, err := plan.DecodeDecisions(text); err == nil {
		return d.PodSupernet, nil
	}
	text, err = h.ReadFile(ctx, kube.Dir+"/manifests/kube-controller-manager.yaml")
	if match := clusterCIDR.FindSubmatch(text); match != nil {
		return netip.ParsePrefix(string(match[1]))
	}
	if errors.Is(err, fs.ErrNotExist) {
		return netip.Prefix{}, nil
	}
	return netip.Prefix{}, err
}
