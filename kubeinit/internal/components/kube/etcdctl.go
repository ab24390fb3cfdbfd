package kube

import (
	"context"
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// EtcdctlCommand returns an etcdctl command for the etcd pod of a control plane.
func (a *Client) EtcdctlCommand(h host.Host, args ...string) host.Command {
	return a.EtcdctlCommandOn(h.Name(), args...)
}

// EtcdctlCommandOn returns an etcdctl command for the pod of the named member. Beside its own
// address a member listens on the loopback address of the same family (kubeadm,
// cmd/kubeadm/app/phases/etcd/local.go, getEtcdCommand).
func (a *Client) EtcdctlCommandOn(member string, args ...string) host.Command {
	local := "127.0.0.1"
	if a.ipv6 {
		local = "[::1]"
	}
	return Kubectl(append([]string{
		"-n", "kube-system", "exec", "etcd-" + member, "--", "etcdctl",
		"--endpoints=https://" + local + ":2379", "--cacert=/etc/kubernetes/pki/etcd/ca.crt",
		"--cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt", "--key=/etc/kubernetes/pki/etcd/healthcheck-client.key",
	}, args...)...)
}

// podUnavailable are kubectl's messages for a pod that cannot run a command now.
var podUnavailable = []string{"(NotFound)", "container not found", "unable to upgrade connection", "error dialing backend", "cannot exec in a stopped"}

// Etcdctl runs etcdctl in the etcd pod of a control plane. If that pod is unavailable, Etcdctl tries the pods of the other
// control planes: a member that has just joined has no pod in the API for some seconds. kubectl always runs on plane.
func (a *Client) Etcdctl(ctx context.Context, plane host.Host, args ...string) (host.Output, error) {
	out, err := plane.Run(ctx, a.EtcdctlCommand(plane, args...))
	exit, ran := errors.AsType[*host.ExitError](err)
	if !ran || !outputContains(exit, podUnavailable) {
		return out, err
	}
	for _, other := range a.planes {
		if other.Name() == plane.Name() {
			continue
		}
		if next, err := plane.Run(ctx, a.EtcdctlCommandOn(other.Name(), args...)); err == nil {
			return next, nil
		}
	}
	return out, err
}

// CheckEtcd returns an error unless all etcd members are healthy. Callers check this before they restart a member.
func (a *Client) CheckEtcd(ctx context.Context) error {
	plane, err := a.ReadyControlPlane(ctx)
	if err != nil {
		return err
	}
	if _, err := a.Etcdctl(ctx, plane, "endpoint", "health", "--cluster"); err != nil {
		return cli.Hint(fmt.Errorf("etcd is not healthy: %w", err), "repair etcd first: restarting a member could cost its quorum")
	}
	return nil
}
