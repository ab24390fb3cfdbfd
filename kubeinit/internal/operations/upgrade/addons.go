package upgrade

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// addons upgrades kube-proxy and CoreDNS after all control planes. No node may be drained
// until the rollout is complete: a node whose kube-proxy is down would keep sending traffic to
// the evicted pods.
type addons struct {
	api     *kube.Client
	cluster kubeadm.Cluster
	planes  []*planeUpgrade
	hosts   map[string]host.Host
}

// String is the title of the step.
func (*addons) String() string { return "kube-proxy and CoreDNS" }

// old reports whether they still have the old version. kube-proxy may have been removed.
func (a *addons) old(ctx context.Context) (bool, error) {
	s, err := kube.Get[kube.DaemonSet](ctx, a.api, "daemonset", "kube-proxy", "-n", "kube-system")
	return s != nil && !slices.ContainsFunc(s.Spec.Template.Spec.Containers, func(c struct{ Image string }) bool {
		return strings.HasSuffix(c.Image, ":"+a.cluster.Version.Tag())
	}), err
}

// Observe reads their version, and whether the rollout of an earlier run is unfinished.
func (a *addons) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	old, err := a.old(ctx)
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

// Apply has kubeadm upgrade them.
func (a *addons) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if _, err := journal.From(ctx); err != nil {
		return err
	}
	if old, err := a.old(ctx); err != nil || !old {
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
	if old, err := a.old(ctx); err != nil || old {
		return errors.Join(err, errors.New("kube-proxy still has its old version"))
	}
	return a.api.WaitRollout(ctx, "kube-proxy")
}

// Undo does nothing.
func (*addons) Undo(context.Context, host.Host) error { return nil }

// pending says whether kubeadm has yet to put its own addons into the place of ours.
func (a *addons) pending(ctx context.Context) (bool, error) {
	for _, p := range a.planes {
		if _, behind, err := p.behind(ctx, a.hosts[p.of.Name]); err != nil || behind {
			return behind, err
		}
	}
	return a.old(ctx)
}

// afterAddons wraps an action that must run again after control planes and add-ons are
// upgraded. Its exact changes are known only then.
type afterAddons struct {
	phase.Action
	addons *addons
}

// Observe reports a change while that upgrade is pending.
func (a *afterAddons) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	yes, err := a.addons.pending(ctx)
	if err == nil && !yes {
		var changes []phase.Change
		changes, err = a.Action.Observe(ctx, h)
		yes = len(changes) > 0
	}
	if err != nil || !yes {
		return nil, err
	}
	return []phase.Change{{What: a.Action.String()}}, nil
}
