package certs

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/kubeinit/internal/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
)

// The systemd units that renew the certificates of a control plane.
const (
	Timer   = "kubeinit-certs.timer"
	Service = "kubeinit-certs.service"
)

// TimerFiles returns the unit files for the control plane with an index. Each control plane has another hour of the
// day, and its run ends within that hour, so that no two control planes restart together. For the same reason, the
// timer does not catch up after a boot.
func TimerFiles(program, cluster string, of *inventory.Host, index int) []action.File {
	const header = "# written by kubeinit; changes are overwritten\n[Unit]\nDescription=Renew the certificates of this control plane\n"
	service := fmt.Sprintf(header+"PartOf=%s\n\n[Service]\nType=oneshot\nExecStart=%s agent renew %s %s %s\nTimeoutStartSec=45min\n", Timer, program, cluster, of.Name, of.NodeIP)
	timer := fmt.Sprintf(header+"\n[Timer]\nOnCalendar=*-*-* %02d:17 UTC\n\n[Install]\nWantedBy=timers.target\n", (index+1)%24)
	return []action.File{
		{Path: "/etc/systemd/system/" + Service, Content: []byte(service), Unit: Timer},
		{Path: "/etc/systemd/system/" + Timer, Content: []byte(timer), Unit: Timer},
	}
}

// RenewOwn is one run of the timer on the control plane h. It renews what is due there.
func RenewOwn(ctx context.Context, cluster string, h host.Host, address netip.Addr, log func(line string)) (err error) {
	inv := &inventory.Inventory{Hosts: []inventory.Host{{Name: h.Name(), NodeIP: address, Roles: []inventory.Role{inventory.ControlPlane}}}}
	hosts := map[string]host.Host{h.Name(): h}
	due, err := FindDue(ctx, inv, hosts)
	if err != nil || len(due.Reasons) == 0 {
		return err
	}
	for _, reason := range due.Reasons {
		log(reason)
	}
	if _, err := kube.NewClient(inv, hosts, "").Plane(ctx); err != nil && !due.Broken {
		return fmt.Errorf("the renewal waits until the API answers, because a restore may be under way: %w", err)
	}
	lock, _, err := phase.Acquire(ctx, h, phase.LockOptions{Cluster: cluster, Holder: Service})
	if err != nil {
		return err
	}
	ctx, release := lock.Hold(ctx)
	defer func() { err = errors.Join(err, release()) }()
	return due.Renew(ctx, inv, hosts, log)
}
