package cluster

import (
	"context"
	"fmt"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// If the address at which a member is reached changes in the inventory, the mesh may be split until meshd knows the new
// address. No path can be measured meanwhile, so apply updates the addresses with a separate plan, before all other work.

// reconnectFirst explains why the plan ends after the members have got their addresses.
const reconnectFirst = "hosts have new addresses, which the mesh needs first: " +
	"the rest of the plan depends on measurements between the hosts"

// planReconnect plans the steps that give the members of the mesh the addresses of the inventory. It returns no steps unless
// the plan restarts a meshd, because other changes can wait for the main plan.
func (s *session) planReconnect(ctx context.Context, state mesh.State) (phase.List, phase.Plan, error) {
	steps := state.AddressSteps().Without(func(step phase.Step) bool { return s.skipped[step.Host] })
	if len(steps) == 0 {
		return nil, phase.Plan{}, nil
	}
	p, err := (&phase.Executor{Hosts: s.hosts}).Plan(ctx, steps)
	if err != nil || !mesh.Restarts(p) {
		return nil, phase.Plan{}, err
	}
	return steps, p, nil
}

// showReconnect shows the plan for members with new addresses, and reports whether the plan ends there.
// out is the file for a saved plan, or empty. Such a partial plan cannot be saved.
func (s *session) showReconnect(ctx context.Context, state mesh.State, out string) (planEnds bool, err error) {
	steps, p, err := s.planReconnect(ctx, state)
	if len(steps) == 0 {
		return err != nil, err // without an error, no address has changed, and the plan continues
	}
	if out != "" {
		return true, cli.Hint(fmt.Errorf("cannot save a plan: %s", reconnectFirst), "kubeinit apply -f "+s.file)
	}
	s.view.Plan(p)
	s.warn(reconnectFirst)
	return true, nil
}

// reconnect asks for confirmation, and gives the members the inventory's addresses. It precedes the preflight checks, which
// fail while the mesh is split.
func (a *Apply) reconnect(ctx context.Context, s *session, state mesh.State) error {
	steps, p, err := s.planReconnect(ctx, state)
	if len(steps) == 0 {
		return err
	}
	if a.Plan != "" {
		return cli.Hint(fmt.Errorf("plan %s is out of date: %s", a.Plan, reconnectFirst), "kubeinit apply -f "+a.File)
	}
	s.warn(reconnectFirst)
	if err := a.confirmPlan(s, p, meshHint); err != nil {
		return err
	}
	if r, err := (&phase.Executor{Hosts: s.hosts, Events: s.view.Event, Parallel: a.Parallel}).Apply(ctx, steps); err != nil {
		s.view.Result(r)
		return err
	}
	running := map[string]host.Host{}
	for _, step := range steps {
		running[step.Host] = s.hosts[step.Host]
	}
	if err := mesh.Await(ctx, s.inv, running); err != nil {
		s.warn(err.Error()) // the preflight checks name the fix
	}
	return context.Cause(ctx)
}
