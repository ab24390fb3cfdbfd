package upgrade

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// addons is the step that upgrades kube-proxy and CoreDNS, after all control planes are upgraded. The step is done only
// when the rollout of kube-proxy is complete. No node may be drained before that: a node whose kube-proxy is down would
// keep sending traffic to the evicted pods.
type addons struct {
	api     *kube.Client
	cluster kubeadm.Cluster
	planes  []*planeUpgrade      // the steps that upgrade the control planes
	hosts   map[string]host.Host // by name, to observe planes
}

// String is the title of the step.
func (*addons) String() string { return "kube-proxy and CoreDNS" }

// proxyIsOld reports whether the DaemonSet kube-proxy exists and lacks the target version. The version of kube-proxy
// stands for both add-ons, because the image tag of CoreDNS is not a Kubernetes version.
func (a *addons) proxyIsOld(ctx context.Context) (bool, error) {
	proxy, err := kube.Get[kube.DaemonSet](ctx, a.api, "daemonset", "kube-proxy", "-n", "kube-system")
	if proxy == nil { // The request has failed, or an administrator has removed kube-proxy.
		return false, err
	}
	hasTargetVersion := func(c struct{ Image string }) bool { return strings.HasSuffix(c.Image, ":"+a.cluster.Version.Tag()) }
	return !slices.ContainsFunc(proxy.Spec.Template.Spec.Containers, hasTargetVersion), err
}

// Observe reports a change if kube-proxy has an old version, or if the rollout of an earlier run is unfinished.
func (a *addons) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	old, err := a.proxyIsOld(ctx)
	if err == nil && !old {
		var r kube.Rollout
		r, err = a.api.Rollout(ctx, "kube-proxy")
		old = r.Outdated
	}
	if err != nil || !old {
		return nil, err
	}
	return []phase.Change{{What: a.String(), To: a.cluster.Version.Tag()}}, nil
}

// Apply has kubeadm upgrade the add-ons. If only the rollout is unfinished, Apply does nothing, and Verify waits.
func (a *addons) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	if old, err := a.proxyIsOld(ctx); err != nil || !old {
		return err
	}
	which := "all"
	if dnsRemoved(ctx, a.api) {
		which = "kube-proxy"
	}
	return kubeadmUpgrade(ctx, h, a.cluster, log, "node", "phase", "addon", which)
}

// dnsRemoved reports whether an administrator removed CoreDNS or its Service. kubeadm would create a
// removed add-on again (cmd/kubeadm/app/cmd/phases/upgrade/addons.go).
func dnsRemoved(ctx context.Context, api *kube.Client) bool {
	return api.Removed(ctx, kube.CoreDNS) || api.Removed(ctx, kube.DNSService)
}

// Verify waits until all pods of kube-proxy are new.
func (a *addons) Verify(ctx context.Context, _ host.Host) error {
	if old, err := a.proxyIsOld(ctx); err != nil || old {
		return errors.Join(err, errors.New("kube-proxy still has its old version"))
	}
	return a.api.WaitRollout(ctx, "kube-proxy")
}

// Undo does nothing.
func (*addons) Undo(context.Context, host.Host) error { return nil }

// pending reports whether kubeadm has yet to upgrade a control plane or the add-ons. That upgrade will overwrite
// kubeinit's changes to the add-ons.
func (a *addons) pending(ctx context.Context) (bool, error) {
	for _, p := range a.planes {
		changes, err := p.Observe(ctx, a.hosts[p.node.Name])
		if err != nil {
			return false, err
		}
		if len(changes) > 0 {
			return true, nil
		}
	}
	return a.proxyIsOld(ctx)
}

// afterAddons wraps an action whose effect the upgrade of the control planes or add-ons can undo. For example, kubeadm
// overwrites kubeinit's settings of CoreDNS. Before that upgrade, the action alone would find nothing to change, and
// would be missing from the plan. The exact changes are known only after the upgrade.
type afterAddons struct {
	phase.Action
	addons *addons
}

// Observe reports a change while the upgrade of control planes or add-ons is pending. Afterwards the wrapped action decides.
func (a *afterAddons) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	pending, err := a.addons.pending(ctx)
	if err != nil {
		return nil, err
	}
	if !pending {
		changes, err := a.Action.Observe(ctx, h)
		if err != nil || len(changes) == 0 {
			return nil, err
		}
	}
	return []phase.Change{{What: a.Action.String()}}, nil
}
