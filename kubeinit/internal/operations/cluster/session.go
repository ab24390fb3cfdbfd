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
	file    string // the path of the inventory
	console Console
	inv     *inventory.Inventory
	hosts   map[string]host.Host // the connections by host name; a host that the run leaves out has no entry
	view    *ui.View             // shows plans and progress; nil for commands with output of their own
	warn    func(string)         // shows a warning, through the view if there is a view
	watch   *stopwatch
	// ownership records which cluster each host belonged to when the session began. Only checkOwnership sets it.
	ownership ownership.Cluster
	consent   Consent
	// skipped has the hosts that this run does not change. A skipped host stays in hosts if work on other hosts may need it.
	skipped map[string]bool
	ignored []string // the IDs of the errors that --ignore turns into warnings
	// restoring says that the run rebuilds the control planes from a backup.
	restoring bool
	// agreed says that the user has agreed to the whole first installation.
	agreed bool
}

// sessionConfig says how a session begins. Its fields select one of four kinds of session:
//
//   - With selectHosts, and locked or withView, the operation plans or makes changes on hosts that all answer. Each host
//     must be proven to belong to the cluster.
//   - With only locked, the operation makes changes while some hosts may be down. Each host that answers must belong.
//   - With only selectHosts, the operation reads the state of the hosts, and their ownership is not checked.
//   - With neither, the operation needs one control plane. Control planes of other clusters are left out.
type sessionConfig struct {
	file string // the path of the inventory
	// check validates the options against the inventory before any host is contacted.
	check func(*inventory.Inventory) error
	// selectHosts probes the hosts, and removes from the session those that the operation does not use. If selectHosts
	// is nil, no host is probed, and any reachable control plane is enough.
	selectHosts func(context.Context, *session) error
	// withView gives the session a view.
	withView bool
	// locked takes the cluster lock. breakLock takes the lock even if another run holds it.
	locked, breakLock bool
	consent           Consent
}

// withSession opens a session, calls work, and closes the session. Before work begins, withSession reads the inventory,
// logs in to the hosts, selects the hosts, checks that they belong to the cluster, and takes the lock if o asks for it.
func (o sessionConfig) withSession(ctx context.Context, c Console, work func(context.Context, *session) error) (err error) {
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
	needsAllHosts := o.selectHosts != nil || o.locked
	if needsAllHosts {
		host.Login(ctx, maps.Values(s.hosts))
	} else {
		host.Login(ctx, slices.Values(controlPlanes(s.inv, s.hosts)))
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	// The view does not exist yet, so the warnings of the host selection are held back.
	var heldWarnings []string
	s.warn = func(text string) { heldWarnings = append(heldWarnings, text) }
	if o.selectHosts != nil {
		warnOfInventory(s.inv, s.warn)
		if err := o.selectHosts(ctx, s); err != nil {
			for _, text := range heldWarnings { // the warnings say why hosts were skipped
				c.Warn(text)
			}
			return err
		}
	}
	s.warn = c.Warn
	if o.withView {
		s.view = c.NewView(s.inv)
		defer s.view.Close()
		s.warn = s.view.Warn
	}
	for _, text := range heldWarnings {
		s.warn(text)
	}
	switch {
	case o.selectHosts != nil && (o.locked || o.withView): // the operation plans or makes changes, and every selected host answers
		err = s.checkOwnership(ctx)
	case o.locked: // the operation makes changes, and some hosts may be down
		err = conflictsError(s.conflicts(ctx, s.inv))
	case o.selectHosts == nil: // the operation needs only one control plane
		s.skipForeignPlanes(ctx)
	}
	if err != nil {
		return err
	}
	if needsAllHosts { // the other operations do not use the pod range
		if err := adoptPodSupernet(ctx, s.file, s.inv, controlPlanes(s.inv, s.hosts), s.warn); err != nil {
			return err
		}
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

// requireAllHosts fails unless all hosts are reachable.
func requireAllHosts(ctx context.Context, s *session) error {
	return s.requireHosts(ctx, everyInventoryHost)
}

func everyInventoryHost(*inventory.Host) bool { return true }

// requireAnyControlPlane drops the unreachable hosts with a warning, and fails only if no control plane is left.
func requireAnyControlPlane(ctx context.Context, s *session) error {
	noHost := func(*inventory.Host) bool { return false }
	return s.requireHosts(ctx, noHost)
}

// requireHosts fails if a host for which needed returns true is unreachable, or if no control plane is reachable.
// It removes the other unreachable hosts from s.hosts, with a warning.
func (s *session) requireHosts(ctx context.Context, needed func(*inventory.Host) bool) error {
	unreachable := s.probeHosts(ctx)
	var errs []error
	for _, h := range s.inv.Hosts {
		switch err := unreachable[h.Name]; {
		case err == nil: // the host is reachable
		case needed(&h):
			errs = append(errs, fmt.Errorf("connect to %s: %w", h.Name, err))
		default:
			delete(s.hosts, h.Name)
			s.warn(fmt.Sprintf("skipping %v", err))
		}
	}
	if len(errs) == 0 && len(controlPlanes(s.inv, s.hosts)) == 0 {
		return errNoControlPlane
	}
	return errors.Join(errs...)
}

var errNoControlPlane = errors.New("no control plane is left to work with")

// lock takes the cluster lock on the first control plane of the session. takeOver breaks the lock of another run.
// lock returns a context that ends if the lock is lost, and the function that releases the lock.
func (s *session) lock(ctx context.Context, takeOver bool) (context.Context, func() error, error) {
	planes := controlPlanes(s.inv, s.hosts)
	if len(planes) == 0 {
		return nil, nil, errNoControlPlane
	}
	l, warning, err := phase.Acquire(ctx, planes[0], phase.LockOptions{Cluster: s.inv.Cluster.Name, Holder: userAtHost(), Break: takeOver})
	if err != nil {
		return nil, nil, err
	}
	if warning != "" {
		s.warn(warning)
	}
	held, release := l.Hold(ctx)
	return held, release, nil
}

// userAtHost returns USER@HOSTNAME of this process. Locks, reports and kubeconfigs name the user in this form.
func userAtHost() string {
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

// planAndApply plans the steps and runs them. It runs no step, and began is false, if the planning fails, if the plan is
// unsafe with the skipped hosts, if the plan destroys data without the user's consent, or if confirmPlan returns an error.
func (s *session) planAndApply(
	ctx context.Context, e *phase.Executor, all []phase.Step, confirmPlan func(phase.Plan) error,
) (r phase.Result, began bool, err error) {
	p, err := e.Plan(ctx, all)
	s.watch.lap("plan")
	if err == nil {
		err = errors.Join(s.checkSkipped(p), s.checkConsent(p))
	}
	if err == nil {
		err = s.confirmDestructive(ctx, p, func() error { return confirmPlan(p) })
	}
	if err != nil {
		return r, false, err
	}
	e.Approve(p) // allows the destructive steps of this plan, and no others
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

// checkAddresses fails if the addresses of control planes have changed. Such control planes cannot start, so the run would
// wait for them in vain.
func (s *session) checkAddresses(ctx context.Context) error {
	return cli.Faults(kube.CheckAddresses(ctx, s.inv, s.hosts, s.file))
}

// apiClient returns a client for the Kubernetes API. The client works through the session's control planes, and prefers none.
func (s *session) apiClient() *kube.Client { return kube.NewClient(s.inv, s.hosts, "") }
