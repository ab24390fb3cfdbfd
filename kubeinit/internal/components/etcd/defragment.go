package etcd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Defragment returns the free pages of each member's database to its file system, one member at a time and the leader last.
//
// If etcd has reached its quota, Defragment does three more things (etcd, Maintenance, Space quota):
//
//   - It first compacts the history, which the API server cannot do then.
//   - It sets the inventory's quota, because apply needs an etcd that accepts writes.
//   - It finally clears the alarm, if every database is smaller than its quota.
func Defragment(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, log func(line string)) error {
	a := kube.NewClient(inv, hosts, "")
	plane, err := a.ReadyControlPlane(ctx)
	if err != nil {
		return err
	}
	members, err := ReadMembers(ctx, a, plane)
	if err != nil {
		return err
	}
	full, err := checkDefragmentable(members)
	if err != nil {
		return err
	}
	etcdctl := func(m Member, args ...string) error {
		_, err := plane.Run(ctx, withoutTimeout(a.EtcdctlCommandOn(m.Name, append([]string{"--command-timeout=10m"}, args...)...)))
		return scriptError(err)
	}
	// Compact up to the current revision. etcd fails if the history is compacted that far already, which is no problem.
	if full {
		err := etcdctl(members[0], "compact", "--physical", strconv.FormatInt(members[0].state.Revision, 10))
		if err != nil && !strings.Contains(err.Error(), "has been compacted") {
			return err
		}
	}
	// Move the leader to the end.
	order := slices.Clone(members)
	if at := slices.IndexFunc(order, func(m Member) bool { return m.state.ID == m.state.Leader }); at >= 0 {
		order[at], order[len(order)-1] = order[len(order)-1], order[at]
	}
	for _, m := range order {
		log(m.Name + ": defragmenting")
		if err := etcdctl(m, "defrag"); err != nil {
			return err
		}
	}
	if full && inv.Cluster.Etcd.Quota > 0 {
		if err := setQuota(ctx, inv, hosts, log); err != nil {
			return err
		}
	}
	// The API learns of a restarted pod some seconds after the member serves again.
	if err := kube.Poll(ctx, kube.ReadyTimeout, func() (err error) {
		members, err = ReadMembers(ctx, a, plane)
		return err
	}); err != nil {
		return err
	}
	var errs []error
	for _, m := range members {
		log(fmt.Sprintf("%s: the database has %d bytes, and a quota of %d bytes", m.Name, m.Size, m.Quota))
		if m.Answers && m.Size >= m.Quota {
			errs = append(errs, cli.Hint(fmt.Errorf("the data of %s still exceeds etcd's quota", m.Name), "raise etcd.quota in the inventory, and repeat the command"))
		}
	}
	if len(errs) > 0 || !full {
		return errors.Join(errs...)
	}
	return kube.Poll(ctx, kube.ReadyTimeout, func() error { return etcdctl(members[0], "alarm", "disarm") })
}

// checkDefragmentable returns an error unless it is safe to defragment. full reports whether etcd has reached its quota.
//
//   - Every member must answer, because a member serves no request while it is defragmented.
//   - NoSpace must be the only alarm, because the final "alarm disarm" would also clear CORRUPT.
func checkDefragmentable(members []Member) (full bool, err error) {
	isOtherAlarm := func(alarm string) bool { return !strings.Contains(alarm, NoSpace) }
	for _, m := range members {
		if !m.Answers || slices.ContainsFunc(m.Alarms, isOtherAlarm) {
			return false, cli.Hint(fmt.Errorf("the etcd member %s is not healthy; nothing was changed", m.Name), "kubeinit status names the cause")
		}
		full = full || len(m.Alarms) > 0
	}
	return full, nil
}

// setQuota gives one member after another the inventory's quota. A member with another quota restarts.
func setQuota(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, log func(line string)) error {
	flags := kubeadm.Cluster{EtcdQuota: inv.Cluster.Etcd.Quota}.EtcdFlags()
	for _, entry := range inv.With(inventory.ControlPlane) {
		log(fmt.Sprintf("%s: restarting etcd unless it has the quota of %d MiB", entry.Name, inv.Cluster.Etcd.Quota>>20))
		if err := (&etcdTimers{entry: entry, flags: flags}).set(ctx, hosts[entry.Name]); err != nil {
			return err
		}
	}
	return nil
}
