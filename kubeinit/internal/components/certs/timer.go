package certs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Unit names the systemd service and the timer that renew certificates.
const Unit = "kubeinit-certs"

// RenewOwn is one run of the timer on the node h. Every node does its part in the renewal of its kubelet's serving
// certificate; see servingAnnotation. A control plane also renews its own certificates, and signs the serving
// certificates of all kubelets.
func RenewOwn(ctx context.Context, cluster string, h host.Host, address netip.Addr, log func(line string)) error {
	if _, err := h.Stat(ctx, kube.AdminConf); errors.Is(err, fs.ErrNotExist) {
		return exchangeServing(ctx, h, log) // a node without admin.conf is a worker
	}
	// A node does not have the inventory, so the renewal works on an inventory with only this host.
	inv := &inventory.Inventory{Hosts: []inventory.Host{{Name: h.Name(), NodeIP: address, Roles: []inventory.Role{inventory.ControlPlane}}}}
	api := kube.NewClient(inv, map[string]host.Host{h.Name(): h}, "")
	err := renewPlane(ctx, cluster, inv, h, log)
	if err == nil { // after a boot, the API server may still be starting
		err = kube.WaitReady(ctx, kube.ReadyTimeout, &inv.Hosts[0], h)
	}
	return errors.Join(
		err,
		exchangeServing(ctx, h, log), // asks for the renewal of this node's own serving certificate
		signServing(ctx, api, log),
		exchangeServing(ctx, h, log), // installs that certificate in the same run
	)
}

// renewPlane renews what is due on the control plane h, which is the only host of inv. It holds the cluster lock meanwhile.
func renewPlane(ctx context.Context, cluster string, inv *inventory.Inventory, h host.Host, log func(line string)) (err error) {
	hosts := map[string]host.Host{h.Name(): h}
	due, err := FindDue(ctx, inv, hosts)
	if err != nil || len(due.Reasons) == 0 {
		return err
	}
	for _, reason := range due.Reasons {
		log(reason)
	}
	// Renew only while the API answers, unless the certificates themselves may be what keeps the API down.
	if !due.Broken {
		if err := kube.Poll(ctx, kube.ReadyTimeout, func() error {
			_, err := kube.NewClient(inv, hosts, "").ReadyControlPlane(ctx)
			return err
		}); err != nil {
			return fmt.Errorf("the renewal waits until the API answers, because a restore may be under way: %w", err)
		}
	}
	lock, _, err := phase.Acquire(ctx, h, phase.LockOptions{Cluster: cluster, Holder: Unit})
	if err != nil {
		return err
	}
	ctx, release := lock.Hold(ctx)
	defer func() { err = errors.Join(err, release()) }()
	return due.Renew(ctx, inv, hosts, log)
}
