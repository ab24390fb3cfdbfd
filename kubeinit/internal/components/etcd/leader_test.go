package etcd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Numbers of members need all of their 64 bits.
const (
	id1 = "10314472137331915743"
	id2 = "2857887429779505611"
	id3 = "8778838529713034167"
)

const memberList = `{"header":{"cluster_id":13803658152347727308,"member_id":10314472137331915743,"raft_term":3},"members":[
{"ID":10314472137331915743,"name":"master01","peerURLs":["https://192.168.10.101:2380"],"clientURLs":["https://192.168.10.101:2379"]},
{"ID":2857887429779505611,"name":"master02","peerURLs":["https://192.168.10.102:2380"],"clientURLs":["https://192.168.10.102:2379"]},
{"ID":8778838529713034167,"name":"master03","peerURLs":["https://192.168.10.103:2380"],"clientURLs":["https://192.168.10.103:2379"]}]}`

// statuses is what members say of which the first ones know of no newer term.
func statuses(term int, leader string, members ...string) string {
	var all []string
	for _, m := range members {
		all = append(all, fmt.Sprintf(`{"Endpoint":"https://x:2379","Status":{"header":{"cluster_id":13803658152347727308,"member_id":%s,"revision":412,"raft_term":%d},
"version":"3.6.5","dbSize":2138112,"leader":%s,"raftIndex":480,"raftTerm":%d,"raftAppliedIndex":480}}`, m, term, leader, term))
	}
	return "[" + strings.Join(all, ",") + "]"
}

// fakeEtcd is three members, of which the first leads.
type fakeEtcd struct {
	*hosttest.Fake // a control plane
	l              *leader
	machine        *actiontest.Machine // where the journal is

	mu       sync.Mutex
	leads    string
	refuses  int
	moves    []string
	warnings []string
}

func newEtcd(t *testing.T) *fakeEtcd {
	t.Helper()
	e := &fakeEtcd{Fake: kubetest.NewPlane(t, "master01"), machine: actiontest.New("master01"), leads: id1}
	m := e.Fake
	m.OnOutput("kubectl * member list *", memberList)
	m.On("kubectl * endpoint status --cluster *", func(context.Context, hosttest.Call) hosttest.Result {
		e.mu.Lock()
		defer e.mu.Unlock()
		return hosttest.Result{Stdout: statuses(3, e.leads, id1, id2, id3)}
	})
	m.On("kubectl * exec * move-leader *", func(_ context.Context, c hosttest.Call) hosttest.Result {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.moves = append(e.moves, strings.Join(c.Args, " "))
		if e.refuses > 0 {
			e.refuses--
			return hosttest.Result{Stderr: "etcdserver: request timed out, waiting for leader transfer\n", Code: 1}
		}
		e.leads = id2
		return hosttest.Result{Stdout: "Leadership transferred\n"}
	})
	e.l = &leader{api: kube.NewClient(kubetest.Planes(m)), wanted: "master02", warn: func(text string) { e.warnings = append(e.warnings, text) }}
	return e
}

func (e *fakeEtcd) executor() (*phase.Executor, []phase.Step) {
	return &phase.Executor{Hosts: map[string]host.Host{"master01": e.machine}},
		[]phase.Step{{ID: "policy/master01/etcd-leader", Phase: phase.Policy, Host: "master01", Action: e.l}}
}

func TestLeadershipMovesToTheMemberDecidedOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEtcd(t)
		x, steps := e.executor()
		p, err := x.Plan(t.Context(), steps)
		if err != nil || p.Changes() != 1 || p.Steps[0].Changes[0].String() != "etcd leader: master01 -> master02" {
			t.Fatalf("plan %+v, %v", p, err)
		}
		if _, err := x.Apply(t.Context(), steps); err != nil {
			t.Fatal(err)
		}
		// 2857887429779505611 in hexadecimal, and asked of who leads.
		if len(e.moves) != 1 || !strings.HasSuffix(e.moves[0], " move-leader 27a94179c40fc1cb") || !strings.Contains(e.moves[0], " exec etcd-master01 ") {
			t.Errorf("moves: %q", e.moves)
		}
		if p, err := x.Plan(t.Context(), steps); err != nil || p.Changes() != 0 {
			t.Errorf("afterwards %d changes, %v", p.Changes(), err)
		}
		e.leads = id3 // an election
		if r, err := x.Apply(t.Context(), steps); err != nil || r.Steps[0].State != phase.StateDone || len(e.moves) != 2 || !strings.Contains(e.moves[1], " exec etcd-master03 ") {
			t.Errorf("after an election: %v, moves %q", err, e.moves)
		}
		if len(e.warnings) != 0 {
			t.Errorf("warnings: %q", e.warnings)
		}
	})
}

func TestLeaderThatRefusesIsAskedAgainAndIsNotAFailure(t *testing.T) {
	for name, tt := range map[string]struct{ refuses, moves, warnings int }{
		"once":   {1, 2, 0},
		"always": {100, leaderTries, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := newEtcd(t)
				e.refuses = tt.refuses
				x, steps := e.executor()
				if _, err := x.Apply(t.Context(), steps); err != nil {
					t.Error(err)
				}
				if len(e.moves) != tt.moves || len(e.warnings) != tt.warnings {
					t.Errorf("%d moves, warnings %q", len(e.moves), e.warnings)
				}
			})
		})
	}
}

func TestMemberThatCannotLeadIsAWarning(t *testing.T) {
	for name, tt := range map[string]struct {
		members, statuses string
		code              int
		want              string
	}{
		"gone":    {strings.Replace(memberList, "master02", "master04", 1), statuses(3, id1, id1, id2, id3), 0, "not a member"},
		"learner": {strings.Replace(memberList, `"name":"master02"`, `"name":"master02","isLearner":true`, 1), statuses(3, id1, id1, id2, id3), 0, "learner"},
		"silent":  {memberList, statuses(3, id1, id1, id3), 1, "does not answer"},
		"full":    {memberList, strings.ReplaceAll(statuses(3, id1, id1, id2, id3), `"dbSize"`, `"errors":["memberID:1 alarm:NOSPACE "],"dbSize"`), 0, "NOSPACE"},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEtcd(t)
			e.l.api = kube.NewClient(kubetest.Planes(e.Fake, kubetest.NewPlane(t, "master02")))
			e.OnOutput("kubectl * member list *", tt.members)
			e.On("kubectl * endpoint status --cluster *", func(context.Context, hosttest.Call) hosttest.Result {
				return hosttest.Result{Stdout: tt.statuses, Code: tt.code, Stderr: "Failed to get the status of endpoint\n"}
			})
			x, steps := e.executor()
			for range 2 {
				if p, err := x.Plan(t.Context(), steps); err != nil || p.Changes() != 0 {
					t.Errorf("%d changes, %v", p.Changes(), err)
				}
			}
			if len(e.warnings) != 1 || !strings.Contains(e.warnings[0], tt.want) || !strings.Contains(e.warnings[0], "master02") {
				t.Errorf("warnings: %q", e.warnings)
			}
		})
	}
}

func TestLeaderThatIsYetToJoinIsPlanned(t *testing.T) {
	e := newEtcd(t)
	e.l.api = kube.NewClient(kubetest.Planes(e.Fake, hosttest.NewFake("master02")))
	e.OnOutput("kubectl * member list *", strings.Replace(memberList, "master02", "master04", 1))
	x, steps := e.executor()
	if p, err := x.Plan(t.Context(), steps); err != nil || p.Changes() != 1 || len(e.warnings) != 0 {
		t.Errorf("%d changes, %v, warnings %q", p.Changes(), err, e.warnings)
	}
}

func TestLeaderOfAClusterThatDoesNotExist(t *testing.T) {
	for wanted, want := range map[string]int{"master01": 0, "master02": 1} {
		l := &leader{api: kube.NewClient(kubetest.Planes(hosttest.NewFake("master01"), hosttest.NewFake("master02"))), wanted: wanted}
		if changes, err := l.Observe(t.Context(), nil); err != nil || len(changes) != want {
			t.Errorf("%s: %v, %v", wanted, changes, err)
		}
	}
}

func TestLatestElectionCounts(t *testing.T) {
	members, err1 := parseMembers([]byte(memberList))
	old, err2 := parseStatuses([]byte(statuses(3, id1, id1)))
	now, err3 := parseStatuses([]byte(statuses(4, id3, id2, id3)))
	none, err4 := parseStatuses([]byte(statuses(5, "0", id2)))
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		statuses []memberState
		want     string
	}{{append(now, old...), "master03"}, {append(old, now...), "master03"}, {none, ""}, {nil, ""}} {
		if got := (clusterState{members, tt.statuses}).leader(); got != tt.want {
			t.Errorf("%v: %q leads, want %q", tt.statuses, got, tt.want)
		}
	}
}

func TestNumbersOfMembersAreExact(t *testing.T) {
	for _, bad := range []string{
		"", "{}", `{"members":[]}`, strings.Replace(memberList, id2, id1, 1), strings.Replace(memberList, "master02", "master01", 1),
		strings.Replace(memberList, id2, "1.0314472137331916e19", 1), strings.Replace(memberList, id2, "18446744073709551616", 1),
		strings.Replace(memberList, id2, "-1", 1), strings.Replace(memberList, id2, "0", 1), strings.Replace(memberList, id2, `"27a92c4a"`, 1), memberList + "x",
	} {
		if m, err := parseMembers([]byte(bad)); err == nil {
			t.Errorf("%q is %v", bad, m)
		}
	}
	for _, bad := range []string{"", "{}", "[{}]", statuses(3, id1, id2, id2), statuses(3, "1e19", id2), statuses(3, id1, "0"), statuses(-3, id1, id2)} {
		if s, err := parseStatuses([]byte(bad)); err == nil {
			t.Errorf("%q is %v", bad, s)
		}
	}
}

func FuzzEtcdAnswers(f *testing.F) {
	f.Add([]byte(memberList), []byte(statuses(3, id1, id1, id2)))
	f.Add([]byte(`{"members":[{"ID":1}]}`), []byte(`[{"Status":{"header":{"member_id":1},"leader":1,"raftTerm":18446744073709551615}}]`))
	f.Add([]byte(`{"members":null}`), []byte(`null`))
	f.Fuzz(func(t *testing.T, members, statuses []byte) {
		var e clusterState
		var err1, err2 error
		e.members, err1 = parseMembers(members)
		e.statuses, err2 = parseStatuses(statuses)
		if err1 != nil || err2 != nil {
			return
		}
		if leads := e.leader(); leads != "" && e.id(leads) == 0 {
			t.Errorf("%q leads and is not a member", leads)
		}
	})
}
