package etcd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
)

// RemoveDead removes the etcd members and Node objects of hosts that will not come back,
// through a working control plane.
func RemoveDead(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, names []string) error {
	a := kube.NewClient(inv, hosts, "")
	h, err := a.Plane(ctx)
	if err != nil {
		return err
	}
	var errs []error
	for _, name := range names {
		if err := removeMember(ctx, a, h, name); err != nil {
			errs = append(errs, fmt.Errorf("etcd member %s: %w", name, err))
			continue
		}
		_, err := h.Run(ctx, kube.Kubectl("delete", "node", name, "--ignore-not-found"))
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// removeMember removes a host from etcd, if it is there.
func removeMember(ctx context.Context, a *kube.Client, h host.Host, name string) error {
	out, err := a.Etcdctl(ctx, h, "member", "list")
	if err != nil {
		return err
	}
	for line := range strings.Lines(out.Stdout) {
		fields := strings.Split(strings.TrimSpace(line), ", ")
		if len(fields) > 2 && fields[2] == name {
			_, err := a.Etcdctl(ctx, h, "member", "remove", fields[0])
			return err
		}
	}
	return nil
}

// IsMember reports whether a host is a member of the etcd cluster that serves the API.
func IsMember(ctx context.Context, a *kube.Client, name string) (bool, error) {
	plane, err := a.Plane(ctx)
	if err != nil {
		return false, err
	}
	out, err := a.Etcdctl(ctx, plane, "member", "list", "-w", "json")
	if err != nil {
		return false, err
	}
	members, err := parseMembers([]byte(out.Stdout))
	return slices.ContainsFunc(members, func(m memberInfo) bool { return m.Name == name }), err
}
