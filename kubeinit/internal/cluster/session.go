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

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/ui"
)

// session is what a command has while it works on a cluster.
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
}

// opening says how a session begins.
type opening struct {
	file string // the inventory's
	// check refuses what does not go with the inventory, before any host is asked.
	check func(*inventory.Inventory) error
	// reach chooses the hosts to work with. Without it none is asked first: with what is
	// needed when a host is away, one that answers is enough.
	reach func(context.Context, *session) error
	// shown gives the session a view.
	shown bool
	// locked keeps others away from the cluster, and breakLock those who were there.
	locked, breakLock bool
	consent           Consent
}

// use opens a session, and ends it when work returns.
func (o opening) use(ctx context.Context, c Console, work func(context.Context, *session) error) (err error) {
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
	if o.reach != nil {
		host.Login(ctx, maps.Values(s.hosts))
	} else {
		host.Login(ctx, slices.Values(planes(s.inv, s.hosts)))
	}
	var early []string
	s.warn = func(text string) { early = append(early, text) }
	if o.reach != nil {
		if err := o.reach(ctx, s); err != nil {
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

// answers asks all hosts whether they are there, and returns what is wrong with those
// that are not.
func (s *session) answers(ctx context.Context) map[string]error {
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

// everybody wants all hosts to answer.
func everybody(ctx context.Context, s *session) error {
	return s.require(ctx, func(*inventory.Host) bool { return true })
}

// require fails if a needed host does not answer. Others that do not answer are left out, with a warning.
func (s *session) require(ctx context.Context, needed func(*inventory.Host) bool) error {
	away := s.answers(ctx)
	var errs []error
	for _, h := range s.inv.Hosts {
		switch err := away[h.Name]; {
		case err == nil:
		case needed(&h):
			errs = append(errs, fmt.Errorf("connect to %s: %w", h.Name, err))
		default:
			delete(s.hosts, h.Name)
			s.warn(fmt.Sprintf("skipping %v", err))
		}
	}
	if len(errs) == 0 && len(planes(s.inv, s.hosts)) == 0 {
		return errNoPlane
	}
	return errors.Join(errs...)
}

var errNoPlane = errors.New("no control plane is left to work with")

// lock keeps others away from the cluster as long as the context lasts.
func (s *session) lock(ctx context.Context, takeOver bool) (context.Context, func() error, error) {
	there := planes(s.inv, s.hosts)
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

// change carries steps out, once agree has nothing against what they would change. It
// reports whether it began.
func (s *session) change(ctx context.Context, e *phase.Executor, all []phase.Step, agree func(phase.Plan) error) (r phase.Result, began bool, err error) {
	p, err := e.Plan(ctx, all)
	s.watch.lap("plan")
	if err == nil {
		err = errors.Join(s.checkSkipped(p), s.checkConsent(p))
	}
	if err == nil {
		err = agree(p)
	}
	if err == nil {
		err = s.backupBefore(ctx, p)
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

// confirm shows a plan and asks. otherwise is what to type where nobody can answer.
func (s *session) confirm(p phase.Plan, otherwise string) error {
	s.view.Plan(p)
	return s.console.Confirm(fmt.Sprintf("Make these %d changes on %d hosts?", p.Changes(), len(s.hosts)), otherwise)
}
