package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/user"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/ui"
)

// session holds the inventory, the connections and the output of one operation.
type session struct {
	file    string // the inventory's
	console Console
	inv     *inventory.Inventory
	hosts   map[string]host.Host
	view    *ui.View // nil for commands with output of their own
	warn    func(string)
	watch   *stopwatch
	// owned is the state of the hosts when a locked or shown session began.
	owned   ownership.Cluster
	consent Consent
	// skipped are the hosts that this run does not change; hosts has those that serve others.
	skipped map[string]bool
	ignored []string // IDs of findings
	// restoring says that the run rebuilds the control planes from a backup.
	restoring bool
	// agreed says that the user has agreed to the whole first installation.
	agreed bool
}

// sessionConfig says how a session begins.
type sessionConfig struct {
	file string // the inventory's
	// check validates the options against the inventory before any host is contacted.
	check func(*inventory.Inventory) error
	// reach selects the hosts to work with. If reach is nil, no host is probed, and any reachable control plane is
	// enough.
	reach func(context.Context, *session) error
	// shown gives the session a view.
	shown bool
	// locked takes the cluster lock. breakLock takes the lock even if another run holds it.
	locked, breakLock bool
	consent           Consent
}

// use opens a session, and ends it when work returns.
func (o sessionConfig) use(ctx context.Context, c Console, work func(context.Context, *session) error) (err error) {
	s := &session{file: o.file, console: c, watch: newStopwatch(), consent: o.consent}
	if s.inv, err = ReadInventory(o.file); err != nil {
		return err
	}
	if o.check != nil {
		if err := o.check(s.inv); err != nil {
			return err
		}
	}
	var closeAll func() error
	if s.hosts, closeAll, err = c.Connect(s.inv); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeAll()) }()
	if o.reach != nil || o.locked {
		host.Login(ctx, maps.Values(s.hosts))
	} else {
		host.Login(ctx, slices.Values(controlPlanes(s.inv, s.hosts)))
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	var early []string
	s.warn = func(text string) { early = append(early, text) }
	if o.reach != nil {
		warnOfInventory(s.inv, s.warn)
		if err := o.reach(ctx, s); err != nil {
			for _, text := range early { // the warnings say why hosts were skipped
				c.Warn(text)
			}
			return err
		}
	}
	s.warn = c.Warn
	if o.shown {
		s.view = c.NewView(s.inv)
		defer s.view.Close()
		s.warn = s.view.Warn
	}
	for _, text := range early {
		s.warn(text)
	}
	switch {
	case o.reach != nil && (o.locked || o.shown):
		err = s.checkOwnership(ctx)
	case o.locked:
		err = refuse(s.conflicts(ctx, s.inv))
	case o.reach == nil:
		s.skipForeignPlanes(ctx)
	}
	if err != nil {
		return err
	}
	if o.locked {
		var release func() error
		if ctx, release, err = s.lock(ctx, o.breakLock); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, release()) }()
	}
	s.watch.lap(phase.Connect)
	return work(ctx, s)
}

// probeHosts returns the connection error of each unreachable host.
func (s *session) probeHosts(ctx context.Context) map[string]error {
	errs := map[string]error{}
	eachHost(s.inv, len(s.inv.Hosts), func(h *inventory.Host) error {
		if s.hosts[h.Name] == nil {
			return nil
		}
		_, err := s.hosts[h.Name].Run(ctx, host.Command{Args: []string{"true"}})
		return err
	}, errs)
	return errs
}

// requireAll fails unless all hosts are reachable.
func requireAll(ctx context.Context, s *session) error {
	return s.require(ctx, func(*inventory.Host) bool { return true })
}

// require fails if a needed host does not answer. Others that do not answer are left out, with a warning.
func (s *session) require(ctx context.Context, needed func(*inventory.Host) bool) error {
	unreachable := s.probeHosts(ctx)
	var errs []error
	for _, h := range s.inv.Hosts {
		switch err := unreachable[h.Name]; {
		case err == nil:
		case needed(&h):
			errs = append(errs, fmt.Errorf("connect to %s: %w", h.Name, err))
		default:
			delete(s.hosts, h.Name)
			s.warn(fmt.Sprintf("skipping %v", err))
		}
	}
	if len(errs) == 0 && len(controlPlanes(s.inv, s.hosts)) == 0 {
		return errNoPlane
	}
	return errors.Join(errs...)
}

var errNoPlane = errors.New("no control plane is left to work with")

// lock takes the cluster lock. The returned context ends if the lock is lost.
func (s *session) lock(ctx context.Context, takeOver bool) (context.Context, func() error, error) {
	there := controlPlanes(s.inv, s.hosts)
	if len(there) == 0 {
		return nil, nil, errNoPlane
	}
	l, warning, err := phase.Acquire(ctx, there[0], phase.LockOptions{Cluster: s.inv.Cluster.Name, Holder: holder(), Break: takeOver})
	if err != nil {
		return nil, nil, err
	}
	if warning != "" {
		s.warn(warning)
	}
	held, release := l.Hold(ctx)
	return held, release, nil
}

func holder() string {
	name := "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	machine, err := os.Hostname()
	if err != nil {
		machine = "somewhere"
	}
	return name + "@" + machine
}

// change plans the steps and runs them, unless confirmPlan rejects the plan. It reports whether the run began.
func (s *session) change(ctx context.Context, e *phase.Executor, all []phase.Step, confirmPlan func(phase.Plan) error) (r phase.Result, began bool, err error) {
	p, err := e.Plan(ctx, all)
	s.watch.lap("plan")
	if err == nil {
		err = errors.Join(s.checkSkipped(p), s.checkConsent(p))
	}
	if err == nil {
		err = s.guard(ctx, p, func() error { return confirmPlan(p) })
	}
	if err != nil {
		return r, false, err
	}
	e.Approve(p)
	e.Events = s.view.Event
	r, err = e.Apply(ctx, all)
	if len(s.skipped) > 0 {
		s.warn("skipped, and left for a later run: " + strings.Join(slices.Sorted(maps.Keys(s.skipped)), ", "))
	}
	return r, true, err
}

// confirm shows a plan and asks for confirmation. hint says what to type if there is no terminal.
func (s *session) confirm(p phase.Plan, hint string) error {
	s.view.Plan(p)
	return s.console.Confirm(fmt.Sprintf("Make these %d changes on %d hosts?", p.Changes(), len(s.hosts)), hint)
}

// checkAddresses refuses to wait for control planes that cannot start, because their addresses have changed.
func (s *session) checkAddresses(ctx context.Context) error {
	return cli.Faults(kube.CheckAddresses(ctx, s.inv, s.hosts, s.file))
}
