package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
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

// Get reads an object, or a list of objects, with kubectl get. The result is nil if the object does not exist, and with an error.
func Get[T any](ctx context.Context, a *Client, args ...string) (*T, error) {
	out, err := a.Run(ctx, func() host.Command {
		c := Kubectl(slices.Concat([]string{"get"}, args, []string{"--ignore-not-found", "-o", "json"})...)
		c.Limit = 64 << 20 // a Node with its list of images has some 10 KB
		return c
	})
	if err != nil || strings.TrimSpace(out.Stdout) == "" {
		return nil, err
	}
	object := new(T)
	if err := json.Unmarshal([]byte(out.Stdout), object); err != nil {
		return nil, fmt.Errorf("kubectl get %s: %w", strings.Join(args, " "), err)
	}
	return object, nil
}

// List reads the objects that kubectl get lists.
func List[T any](ctx context.Context, a *Client, args ...string) ([]T, error) {
	list, err := Get[struct{ Items []T }](ctx, a, args...)
	if list == nil {
		return nil, err
	}
	return list.Items, nil
}

// Removed reports whether the API confirms that an object of kube-system, such as "daemonset/kube-proxy", does not exist.
// An administrator has then removed the object, and kubeinit must not create it again. Any error gives false.
func (a *Client) Removed(ctx context.Context, object string) bool {
	out, err := a.Kubectl(ctx, "-n", "kube-system", "get", object, "--ignore-not-found", "-o", "name")
	return err == nil && strings.TrimSpace(out) == ""
}

// The add-ons of kubeadm, which an administrator may remove.
const (
	KubeProxy  = "daemonset/kube-proxy"
	CoreDNS    = "deployment/coredns"
	DNSService = "service/kube-dns"
)

// Rollout is the state of a DaemonSet's rolling update.
type Rollout struct {
	// Outdated is set while a node that is up has an old pod.
	Outdated bool
	// Updated counts the new pods.
	Updated int
	// Starting counts the unavailable pods on nodes that are up. Down counts the nodes that the rollout does not wait
	// for; see countDown.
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
// without a ready pod. If the image is in no registry, only the owner of a lent node can provide the image.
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
	return errors.Join(err, raiseMaxUnavailable(context.WithoutCancel(ctx), 0))
}
