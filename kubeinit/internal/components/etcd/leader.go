package etcd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// leader is the action that moves etcd's leadership to the chosen member. That member has the lowest latency to the
// others, because a write takes a round trip from the leader to its nearest follower. The choice is only
// a preference: if the member cannot lead, the step only warns. After an election, the next run moves leadership back.
type leader struct {
	api    *kube.Client
	wanted string // the host of the chosen member
	warn   func(string)

	mu          sync.Mutex // guards lastWarning
	lastWarning string     // the last warning, which is not repeated
}

// MoveLeader returns the action that moves etcd's leadership to the host wanted. warn may be nil.
func MoveLeader(api *kube.Client, wanted string, warn func(string)) phase.Action {
	return &leader{api: api, wanted: wanted, warn: warn}
}

// Attempts, timeout and poll interval of a leadership transfer.
const (
	leaderTries = 3
	leaderWait  = 20 * time.Second
	leaderPause = time.Second
)

// String is the title of the step.
func (l *leader) String() string { return "etcd leader" }

// Observe reports a change if the chosen member does not lead. If that member cannot lead, and does not join in this
// run either, Observe only warns.
func (l *leader) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	plane, err := l.api.ReadyControlPlane(ctx)
	// Before the installation there is no etcd to ask, so predict the leader: the first control plane starts etcd alone.
	if errors.Is(err, kube.ErrNoCluster) {
		if len(l.api.Hosts()) > 0 && l.api.Hosts()[0].Name() == l.wanted {
			return nil, nil // the first member is the leader
		}
		return []phase.Change{{What: l.String(), To: l.wanted}}, nil
	}
	if err != nil {
		return nil, err
	}
	state, err := readClusterState(ctx, l.api, plane)
	if err != nil {
		return nil, err
	}
	if reason := state.cannotLead(l.wanted); reason != "" {
		if pending, err := l.joinPending(ctx); err != nil || !pending {
			fix := "kubeinit status"
			if state.id(l.wanted) == 0 {
				fix = "kubeinit apply --redecide chooses another"
			}
			l.warnOnce(fmt.Sprintf("%s should be the etcd leader but is not: %s; %s", l.wanted, reason, fix))
			return nil, err
		}
	}
	if current := state.leader(); current != l.wanted {
		return []phase.Change{{What: l.String(), From: current, To: l.wanted}}, nil
	}
	return nil, nil
}

// joinPending reports whether the chosen member joins in this run: its host is connected, and has no admin.conf yet.
func (l *leader) joinPending(ctx context.Context) (bool, error) {
	at := slices.IndexFunc(l.api.Hosts(), func(h host.Host) bool { return h.Name() == l.wanted })
	if at < 0 {
		return false, nil
	}
	_, err := l.api.Hosts()[at].Stat(ctx, kube.AdminConf)
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	return false, err
}

// warnOnce warns, unless text equals the previous warning.
func (l *leader) warnOnce(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.warn != nil && text != l.lastWarning {
		l.warn(text)
	}
	l.lastWarning = text
}

// Apply requests the transfer a few times. A repeated refusal, for example because the target
// lags behind, is not an error: Verify warns.
func (l *leader) Apply(ctx context.Context, _ host.Host, log func(string)) error {
	if _, err := journal.From(ctx); err != nil {
		return err
	}
	plane, err := l.api.ReadyControlPlane(ctx)
	if err != nil {
		return err
	}
	for try := range kube.Attempts(ctx, leaderPause) {
		refusal, err := l.transfer(ctx, plane, log)
		if err != nil || refusal == nil {
			return err
		}
		log(refusal.Error())
		if try == leaderTries {
			return nil
		}
	}
	return ctx.Err()
}

// transfer asks the current leader once to hand over to the chosen member. refusal is a failure that is worth a retry: etcd
// has no leader, or the leader has declined. Both results are also nil if the chosen member leads already, or cannot lead.
func (l *leader) transfer(ctx context.Context, plane host.Host, log func(string)) (refusal, err error) {
	state, err := readClusterState(ctx, l.api, plane)
	if err != nil {
		return nil, err
	}
	current := state.leader()
	switch {
	case current == "":
		return errors.New("etcd has no leader now"), nil
	case current == l.wanted || state.cannotLead(l.wanted) != "":
		return nil, nil
	}
	log(fmt.Sprintf("transferring leadership from %s to %s", current, l.wanted))
	_, err = plane.Run(ctx, l.api.EtcdctlCommandOn(current, "move-leader", strconv.FormatUint(state.id(l.wanted), 16)))
	if exit, ran := errors.AsType[*host.ExitError](err); ran {
		return exit, nil
	}
	return nil, err
}

// Verify waits until the chosen member leads, or cannot lead. If another member still leads after leaderWait, Verify only warns.
func (l *leader) Verify(ctx context.Context, h host.Host) error {
	began := time.Now()
	for range kube.Attempts(ctx, leaderPause) {
		changes, err := l.Observe(ctx, h)
		if err == nil && len(changes) == 0 {
			return nil
		}
		if time.Since(began) >= leaderWait {
			if err == nil {
				l.warnOnce(fmt.Sprintf("%s is still the etcd leader after a request to transfer to %s; kubeinit apply tries again", changes[0].From, l.wanted))
			}
			return err
		}
	}
	return ctx.Err()
}

// Undo does nothing: the cluster works with any leader.
func (*leader) Undo(context.Context, host.Host) error { return nil }
