package kube

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// StaticPod is a control-plane component with the port that it listens on, and the phase of kubeadm init that writes its
// manifest.
type StaticPod struct {
	Name  string
	Port  int
	Phase []string
}

// StaticPods are in the order of a restart. kubeadm does not allow other ports.
var StaticPods = []StaticPod{
	{"etcd", 2379, []string{"etcd", "local"}},
	{"kube-apiserver", kubeadm.APIPort, []string{"control-plane", "apiserver"}},
	{"kube-controller-manager", 10257, []string{"control-plane", "controller-manager"}},
	{"kube-scheduler", 10259, []string{"control-plane", "scheduler"}},
}

// Wait waits until the pod listens, and the API server of its host is ready. entry is the inventory entry of h.
func (p StaticPod) Wait(ctx context.Context, entry *inventory.Host, h host.Host) error {
	if err := WaitListening(ctx, ReadyTimeout, h, p.Port); err != nil {
		return cli.Hint(err, "on "+h.Name()+": journalctl -u kubelet")
	}
	return WaitReady(ctx, ReadyTimeout, entry, h)
}

// WaitListening waits until a process listens on a TCP port.
func WaitListening(ctx context.Context, timeout time.Duration, h host.Host, port int) error {
	return Poll(ctx, timeout, func() error {
		listens, err := Listens(ctx, h, port)
		if err == nil && !listens {
			return fmt.Errorf("%s: nothing listens on port %d", h.Name(), port)
		}
		return err
	})
}

// Listens reports whether a process listens on a TCP port.
func Listens(ctx context.Context, h host.Host, port int) (bool, error) {
	_, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", ListensFunc + `listens "$1"`, "kubeinit-listen", strconv.Itoa(port)}})
	if _, ran := errors.AsType[*host.ExitError](err); ran {
		return false, nil
	}
	return err == nil, err
}

// WaitReady waits until the API server on the control plane h is ready, which also needs a working etcd member on h.
// entry is the inventory entry of h.
func WaitReady(ctx context.Context, timeout time.Duration, entry *inventory.Host, h host.Host) error {
	return Poll(ctx, timeout, func() error { return Ready(ctx, entry, h) })
}

// Ready is one attempt of WaitReady.
func Ready(ctx context.Context, entry *inventory.Host, h host.Host) error {
	server := netip.AddrPortFrom(entry.NodeIP, kubeadm.APIPort).String()
	_, err := h.Run(ctx, Kubectl("--server", "https://"+server, "get", "--raw", "/readyz"))
	return err
}
