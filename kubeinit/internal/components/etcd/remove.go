package etcd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// RemoveDead removes the etcd members and Node objects of hosts that will not come back,
// through a working control plane.
func RemoveDead(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, names []string) error {
	a := kube.NewClient(inv, hosts, "")
	var errs []error
	for _, name := range names {
		err := RemoveMember(ctx, a, name, inv.Host(name).NodeIP)
		if err == nil {
			_, err = a.Kubectl(ctx, "delete", "node", name, "--ignore-not-found")
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// removeWait covers an election, and the 5 s for which etcd wants its members connected before it
// allows a change (HealthInterval in server/etcdserver/server.go).
const removeWait = time.Minute

// RemoveMember removes a host from etcd through another control plane, unless the host is not a member or is the
// only member. The error matches kube.ErrNoCluster if there is no other control plane.
func RemoveMember(ctx context.Context, a *kube.Client, name string, address netip.Addr) error {
	others := a.Without(name)
	// Fail at once if no other control plane works. Poll would retry that error until removeWait has passed.
	if _, err := others.ReadyControlPlane(ctx); err != nil {
		return err
	}
	err := kube.Poll(ctx, removeWait, func() error {
		plane, err := others.ReadyControlPlane(ctx)
		if err != nil {
			return err
		}
		out, err := others.Etcdctl(ctx, plane, "member", "list")
		members := strings.Split(strings.TrimSpace(out.Stdout), "\n")
		if err != nil || len(members) == 1 {
			return err
		}
		for _, line := range members {
			if id, matches := matchMemberLine(line, name, address); matches {
				_, err = others.Etcdctl(ctx, plane, "member", "remove", id)
			}
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("remove etcd member %s: %w", name, err)
	}
	return nil
}

// matchMemberLine reports whether a line of "etcdctl member list" describes the host with a name and an address, and returns
// the member's ID. A line begins with the ID, the status, the name and the peer URL.
func matchMemberLine(line, name string, address netip.Addr) (id string, matches bool) {
	fields := strings.Split(line, ", ")
	if len(fields) <= 2 {
		return "", false
	}
	// A member that was added and has not started has no name, so only its peer URL identifies it.
	unstarted := fields[2] == "" && strings.Contains(line, ", "+PeerURL(address)+", ")
	return fields[0], fields[2] == name || unstarted
}

// IsMember reports whether a host is a member of the etcd cluster that serves the API.
func IsMember(ctx context.Context, a *kube.Client, name string) (bool, error) {
	plane, err := a.ReadyControlPlane(ctx)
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
