package kube

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
)

// DaemonSet is the rollout state of a DaemonSet.
type DaemonSet struct {
	Metadata kubeobj.Metadata
	Spec     struct {
		Template struct {
			Spec struct{ Containers []struct{ Image string } }
		}
	}
	Status struct {
		ObservedGeneration                                                int64
		DesiredNumberScheduled, UpdatedNumberScheduled, NumberUnavailable int
	}
}

// Rollout is the state of a DaemonSet's rolling update.
type Rollout struct {
	// Outdated is set while a node that is up has an old pod.
	Outdated bool
	// Updated counts the new pods.
	Updated int
	// Starting counts the unavailable pods on nodes that are up. Down counts the nodes that the rollout does not wait
	// for, mainly nodes that are down; see countDown.
	Starting, Down int
}

// Rollout reads the state of a DaemonSet in kube-system. A DaemonSet that does not exist counts as completely rolled out.
func (a *Client) Rollout(ctx context.Context, name string) (Rollout, error) {
	s, err := Get[DaemonSet](ctx, a, "daemonset", name, "-n", "kube-system")
	if s == nil {
		return Rollout{}, err
	}
	r := Rollout{Updated: s.Status.UpdatedNumberScheduled}
	if s.Status.ObservedGeneration < s.Metadata.Generation {
		return Rollout{Outdated: true}, nil // the counts are of the previous rollout
	}
	if s.Status.NumberUnavailable > 0 {
		if r.Down, err = a.countDown(ctx, name); err != nil {
			return r, err
		}
	}
	r.Outdated = r.Updated < s.Status.DesiredNumberScheduled-r.Down
	r.Starting = max(0, s.Status.NumberUnavailable-r.Down)
	return r, nil
}

// countDown counts the nodes that the rollout of the named DaemonSet does not wait for: nodes that are down, and lent nodes
// without a ready pod. If the pod's image is in no registry, only the owner of a lent node can provide the image.
func (a *Client) countDown(ctx context.Context, name string) (down int, err error) {
	nodes, err := List[kubeobj.Node](ctx, a, "nodes")
	var pods []kubeobj.Pod
	if slices.ContainsFunc(nodes, kubeobj.Node.Lent) {
		pods, err = List[kubeobj.Pod](ctx, a, "pods", "-n", "kube-system", "-l", "k8s-app="+name)
	}
	for _, n := range nodes {
		isReadyOnNode := func(p kubeobj.Pod) bool { return p.Spec.NodeName == n.Metadata.Name && p.Status.Conditions.Ready() }
		lentWithoutPod := n.Lent() && !slices.ContainsFunc(pods, isReadyOnNode)
		if n.Down() || lentWithoutPod {
			down++
		}
	}
	return down, err
}

// WaitRollout waits until a DaemonSet in kube-system has its new pod on every node that is up, for
// as long as the rollout makes progress.
//
// A node that is down counts against maxUnavailable, which is 1, and would stop the rollout
// (rollingUpdate in pkg/controller/daemon/update.go). WaitRollout therefore raises maxUnavailable by the number of
// such nodes while it waits, and restores the limit afterwards.
func (a *Client) WaitRollout(ctx context.Context, name string) error {
	raisedBy := 0
	raiseMaxUnavailable := func(ctx context.Context, down int) error {
		if down == raisedBy {
			return nil
		}
		_, err := a.Kubectl(ctx, "patch", "daemonset", name, "-n", "kube-system", "-p",
			fmt.Sprintf(`{"spec":{"updateStrategy":{"rollingUpdate":{"maxUnavailable":%d}}}}`, down+1))
		if err == nil {
			raisedBy = down
		}
		return err
	}
	err := Poll(ctx, ReadyTimeout, func() error {
		r, err := a.Rollout(ctx, name)
		complete := !r.Outdated && r.Starting == 0
		if err != nil || complete {
			return err
		}
		if err := raiseMaxUnavailable(ctx, max(raisedBy, r.Down)); err != nil {
			return err
		}
		return Progress(r.Updated, cli.Hint(fmt.Errorf("%s is updated on %d nodes, and unavailable on %d that are up", name, r.Updated, r.Starting),
			"kubectl -n kube-system describe daemonset "+name))
	})
	// Raising by 0 restores the limit of 1. That must happen even if ctx is cancelled.
	return errors.Join(err, raiseMaxUnavailable(context.WithoutCancel(ctx), 0))
}
