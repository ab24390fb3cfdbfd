package kube

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kubeadm"
)

// ReadyTimeout is how long a control-plane component may take to come back.
const ReadyTimeout = 5 * time.Minute

// pollInterval is the pause between two attempts of Poll.
const pollInterval = 2 * time.Second

// Poll calls check until it succeeds. After timeout it returns the last error.
func Poll(ctx context.Context, timeout time.Duration, check func() error) error {
	began := time.Now()
	for {
		err := check()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if time.Since(began) >= timeout {
			return fmt.Errorf("not within %v: %w", timeout, err)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pollInterval):
		}
	}
}

// WaitReady waits until the API server on the control plane h is ready, and with it its
// etcd member. of is the inventory entry of h.
func WaitReady(ctx context.Context, timeout time.Duration, of *inventory.Host, h host.Host) error {
	server := netip.AddrPortFrom(of.NodeIP, kubeadm.APIPort).String()
	return Poll(ctx, timeout, func() error {
		_, err := h.Run(ctx, Kubectl("--server", "https://"+server, "get", "--raw", "/readyz"))
		return err
	})
}
