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

// Member is the health of a member. Sizes are those of its database, in bytes.
type Member struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Learner bool   `json:"learner,omitempty"`
	Answers bool   `json:"answers"`
	// Alarms are in etcd's own wording. Each member reports the alarms of all members.
	Alarms []string `json:"alarms,omitempty"`
	Size   int64    `json:"size,omitempty"`
	InUse  int64    `json:"inUse,omitempty"`
	Quota  int64    `json:"quota,omitempty"`

	state memberState // zero unless Answers is set
}

// NoSpace is in the alarm of a member that has reached its quota. etcd then refuses all writes.
const NoSpace = "NOSPACE"

// defaultQuota is DefaultQuotaBytes of etcd's server/storage/quota.go.
const defaultQuota = 2 << 30

// ReadMembers queries all members through a control plane, and sorts them by name.
func ReadMembers(ctx context.Context, a *kube.Client, plane host.Host) ([]Member, error) {
	e, err := readClusterState(ctx, a, plane)
	all := []Member{}
	if err != nil {
		return all, err
	}
	for _, info := range e.members {
		m := Member{ID: strconv.FormatUint(info.ID, 16), Name: info.Name, Learner: info.IsLearner}
		if at := slices.IndexFunc(e.statuses, func(s memberState) bool { return s.ID == info.ID }); at >= 0 {
			s := e.statuses[at]
			m.Answers = true
			m.state = s
			m.Alarms = s.Alarms
			m.Size, m.InUse, m.Quota = s.Size, s.InUse, s.Quota
			if m.Quota <= 0 {
				m.Quota = defaultQuota
			}
		}
		all = append(all, m)
	}
	slices.SortFunc(all, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	return all, nil
}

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
	if full {
		err := etcdctl(members[0], "compact", "--physical", strconv.FormatInt(members[0].state.Revision, 10))
		if err != nil && !strings.Contains(err.Error(), "has been compacted") {
			return err
		}
	}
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

// checkDefragmentable returns an error if a member does not answer, or has another alarm than NoSpace. A member serves no request
// while it is defragmented, and "alarm disarm" would also clear CORRUPT. full reports whether etcd has reached its quota.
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
