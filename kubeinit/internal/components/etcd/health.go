package etcd

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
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
