// Package replicas resets a program's TCP connections to a replica that is down while another replica is up. The
// network stack of a killed program sends no reset, so its clients would otherwise retransmit for a quarter of an hour.
//
// A program is a member of the mesh with a network stack in its own process. Replicas are the interchangeable members
// that the name of their site stands for (leaves.IsReplica). For example, a program dials the site "db" and reaches the
// member db-1. If db-1 dies while db-2 answers, the connection is reset, so that the program can dial "db" again.
package replicas

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/leaves"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

const (
	// replyWait is how long a replica has to answer a probe.
	replyWait = time.Second
	// maxPause bounds the backoff between passes while no replica answers.
	maxPause = 8 * time.Second
)

// Stack is the part of netstack.Stack that has the program's connections.
type Stack interface {
	// Outbound returns the remote addresses of the connections that the program has opened.
	Outbound() []netip.Addr
	// ResetOutbound resets those connections for whose remote address gone returns true.
	ResetOutbound(gone func(netip.Addr) bool)
}

// Config has the dependencies of a Failover.
type Config struct {
	Report *telemetry.Reporter
	Leaves *leaves.Service
	Prober *path.Prober
	// Named returns the members that a host name means.
	Named func(string) []*record.Record
	// Stack is nil if the program has no network stack.
	Stack Stack
}

// Failover watches the replicas of the names that the program uses. It is safe for concurrent use.
type Failover struct {
	cfg Config
	due loop.Trigger

	mu    sync.Mutex      // guards names
	names map[string]bool // the names that the program has used and that stand for replicas
}

// New returns a Failover.
func New(cfg Config) *Failover {
	return &Failover{cfg: cfg, due: loop.NewTrigger(), names: make(map[string]bool)}
}

// Resolved is called when the program has dialled or looked up a name, with the members that the name means. If the name
// stands for replicas, the Failover watches the name. A program that only uses the names or addresses of single members
// does not treat the members as interchangeable, so its connections are left alone.
func (f *Failover) Resolved(name string, members []*record.Record) {
	if f.cfg.Stack == nil || !slices.ContainsFunc(members, func(r *record.Record) bool { return leaves.IsReplica(r, name) }) {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.names[name] = true
}

// Trigger makes Run check the connections. Call it when a peer has started or stopped answering.
func (f *Failover) Trigger() { f.due.Fire() }

// Run resets connections until ctx ends. It makes a pass after each Trigger, and repeats the pass with backoff while
// there are connections to a replica that is down.
func (f *Failover) Run(ctx context.Context) error {
	var retry <-chan time.Time
	for pause := replyWait; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-f.due:
			pause = replyWait
		case <-retry:
			pause = min(2*pause, maxPause)
		}
		retry = nil
		if f.pass(ctx) {
			retry = time.After(pause)
		}
	}
}

// pass runs failOver for each name that has a connection to a replica that is down, and reports whether there was such a name.
func (f *Failover) pass(ctx context.Context) (found bool) {
	f.mu.Lock()
	names := slices.Collect(maps.Keys(f.names))
	f.mu.Unlock()
	outbound := sync.OnceValue(func() []netip.Addr { return f.cfg.Stack.Outbound() }) // Stack is nil only without names
	hasNoConnection := func(r *record.Record) bool { return !slices.ContainsFunc(outbound(), r.HasAddress) }
	var wg sync.WaitGroup
	for _, name := range names {
		down := slices.DeleteFunc(f.replicas(name, leaves.Down), hasNoConnection)
		if len(down) > 0 {
			found = true
			wg.Go(func() { f.failOver(ctx, name, down) })
		}
	}
	wg.Wait()
	return found
}

// failOver first checks that another replica answers, and then probes the replicas in down once more. It resets the
// connections to each replica that stays silent. If this member's own uplink has failed, no replica answers, and so all
// connections are kept.
func (f *Failover) failOver(ctx context.Context, name string, down []*record.Record) {
	if !f.anotherAnswers(ctx, name) {
		return
	}
	for _, r := range down {
		f.cfg.Prober.ProbeAll(r.ID)
	}
	if !loop.Sleep(ctx, replyWait) {
		return
	}
	for _, r := range down {
		if f.cfg.Leaves.Reachability(r.ID) == leaves.Down {
			f.cfg.Report.Log.Info("connections to a replica that is down are reset", "peer", r.Chain.Certificate.Gateway, "site", name)
			f.cfg.Stack.ResetOutbound(r.HasAddress)
		}
	}
}

// anotherAnswers reports whether a replica replies to a probe now. The last probe of an idle path may be minutes old.
func (f *Failover) anotherAnswers(ctx context.Context, name string) bool {
	began := time.Now()
	f.cfg.Leaves.OpenSessionsFor(ctx, name)
	for _, r := range f.replicas(name, leaves.Up) {
		f.cfg.Prober.ProbeCurrent(r.ID)
	}
	if !loop.Sleep(ctx, replyWait) {
		return false
	}
	return slices.ContainsFunc(f.replicas(name, leaves.Up), func(r *record.Record) bool {
		p, _ := f.cfg.Prober.Path(r.ID) // p.Validated is the time of the last reply, or the zero time without a path.
		return !p.Validated.Before(began)
	})
}

// replicas returns the replicas of a name that are in the given state.
func (f *Failover) replicas(name string, state leaves.Reachability) []*record.Record {
	return slices.DeleteFunc(f.cfg.Named(name), func(r *record.Record) bool {
		return !leaves.IsReplica(r, name) || f.cfg.Leaves.Reachability(r.ID) != state
	})
}
