package etcd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// PeerURL is where a member listens for the other members.
func PeerURL(address netip.Addr) string {
	const port = 2380 // EtcdListenPeerPort of kubeadm
	return "https://" + netip.AddrPortFrom(address, port).String()
}

// clusterState is the state that the etcd members report.
type clusterState struct {
	members  []memberInfo
	statuses []memberState // only the members that respond have a status
}

// memberInfo is an entry of the member list.
type memberInfo struct {
	ID        uint64
	Name      string
	IsLearner bool
}

// memberState is the status of one member.
type memberState struct {
	ID     uint64
	Leader uint64   // the ID of the leader, or 0 if the member knows no leader
	Term   uint64   // the latest Raft term that the member knows
	Alarms []string // such as NOSPACE

	Size, InUse, Quota int64 // the sizes of the database, in bytes; etcd 3.5 reports no quota
	Revision           int64
}

// readClusterState queries all members through a control plane.
func readClusterState(ctx context.Context, a *kube.Client, plane host.Host) (e clusterState, err error) {
	out, err := a.Etcdctl(ctx, plane, "member", "list", "-w", "json")
	if err != nil {
		return e, err
	}
	if e.members, err = parseMembers([]byte(out.Stdout)); err != nil {
		return e, fmt.Errorf("%s: etcdctl member list: %w", plane.Name(), err)
	}
	out, err = a.Etcdctl(ctx, plane, "endpoint", "status", "--cluster", "-w", "json")
	// If some members do not respond, etcdctl exits with status 1 and still prints the other members.
	exit, ran := errors.AsType[*host.ExitError](err)
	partialAnswer := ran && exit.Code == 1 && strings.TrimSpace(out.Stdout) != ""
	if err != nil && !partialAnswer {
		return e, err
	}
	if e.statuses, err = parseStatuses([]byte(out.Stdout)); err != nil {
		return e, fmt.Errorf("%s: etcdctl endpoint status: %w", plane.Name(), err)
	}
	return e, nil
}

// parseMembers reads what "etcdctl member list -w json" writes. Member IDs are 64-bit decimal
// numbers.
func parseMembers(text []byte) ([]memberInfo, error) {
	var list struct{ Members []memberInfo }
	if err := json.Unmarshal(text, &list); err != nil {
		return nil, err
	}
	if len(list.Members) == 0 {
		return nil, errors.New("no members")
	}
	ids, names := map[uint64]bool{}, map[string]bool{}
	for _, m := range list.Members {
		// A member that was added and has not started has no name.
		duplicateName := m.Name != "" && names[m.Name]
		if m.ID == 0 || ids[m.ID] || duplicateName {
			return nil, fmt.Errorf("member %x %q is a duplicate or has no ID", m.ID, m.Name)
		}
		ids[m.ID], names[m.Name] = true, true
	}
	return list.Members, nil
}

// parseStatuses reads what "etcdctl endpoint status -w json" writes.
func parseStatuses(text []byte) ([]memberState, error) {
	var list []struct {
		Status struct {
			Header struct {
				MemberID uint64 `json:"member_id"`
				Revision int64
			}
			DBSize, DBSizeInUse, DBSizeQuota int64
			Leader                           uint64
			RaftTerm                         uint64
			Errors                           []string
		}
	}
	if err := json.Unmarshal(text, &list); err != nil {
		return nil, err
	}
	var out []memberState
	for _, x := range list {
		s := memberState{
			ID: x.Status.Header.MemberID, Leader: x.Status.Leader, Term: x.Status.RaftTerm, Alarms: x.Status.Errors,
			Size: x.Status.DBSize, InUse: x.Status.DBSizeInUse, Quota: x.Status.DBSizeQuota, Revision: x.Status.Header.Revision,
		}
		if s.ID == 0 || slices.ContainsFunc(out, func(o memberState) bool { return o.ID == s.ID }) {
			return nil, fmt.Errorf("member %x is a duplicate or has no ID", s.ID)
		}
		out = append(out, s)
	}
	return out, nil
}

// id returns the ID of a member, or 0 if there is no such member.
func (e clusterState) id(name string) uint64 {
	for _, m := range e.members {
		if m.Name == name {
			return m.ID
		}
	}
	return 0
}

// cannotLead returns the reason why the named member cannot lead, or "" if it can lead.
func (e clusterState) cannotLead(name string) string {
	at := slices.IndexFunc(e.members, func(m memberInfo) bool { return m.Name == name })
	if at < 0 {
		return "it is not a member"
	}
	if e.members[at].IsLearner {
		return "it is still a learner"
	}
	for _, s := range e.statuses {
		switch {
		case s.ID != e.members[at].ID: // the status of another member
		case len(s.Alarms) > 0:
			return "it reports " + strings.Join(s.Alarms, ", ")
		default:
			return ""
		}
	}
	return "it does not answer"
}

// leader returns the leader's name, or "" if there is no leader. Around an election the members may name different
// leaders, so the status with the highest Raft term decides.
func (e clusterState) leader() string {
	var latest memberState
	for _, s := range e.statuses {
		if s.Leader != 0 && s.Term >= latest.Term {
			latest = s
		}
	}
	for _, m := range e.members {
		if m.ID == latest.Leader {
			return m.Name
		}
	}
	return ""
}
