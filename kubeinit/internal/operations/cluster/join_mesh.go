package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// A member gets its nodeIP from the mesh, so the paths to a member cannot be measured before that member has joined.
// The decisions depend on those measurements. Apply therefore adds new hosts to the mesh with a separate first plan, and
// plans the cluster afterwards. The command plan can show only that first plan.

// meshConfig inspects the members of the mesh, and finds the meshd binary for each of them. It returns nil if the
// inventory has no members. If the run creates a new mesh, the recovery secret is saved in the directory of file, which is
// the path of the inventory.
func meshConfig(ctx context.Context, s *session, file string) (*mesh.Config, error) {
	m, err := mesh.Find(ctx, s.inv, s.hosts)
	if m == nil || err != nil {
		return nil, err
	}
	w, err := thisWorkstation()
	if err != nil {
		return nil, err
	}
	members := &inventory.Inventory{}
	for _, h := range s.inv.Members() {
		members.Hosts = append(members.Hosts, *h)
	}
	meshd, errs := w.findPrograms(ctx, "meshd", members, s.hosts)
	if len(errs) > 0 {
		return nil, joinByHost(errs)
	}
	m.Program = func(name string) action.Content { return action.Content(meshd[name]) }
	m.Recovery = func(mesh, secret string) error {
		path, err := saveRecoverySecret(file, mesh, secret)
		if err != nil {
			return err
		}
		s.warn(fmt.Sprintf("%s has the only copy of the new mesh's recovery secret; store it safely, away from the hosts", path))
		return nil
	}
	return m, nil
}

// meshJoin holds the steps that add hosts to the mesh. These steps run before the paths between the hosts are measured.
type meshJoin struct {
	mesh  *mesh.Config
	steps []phase.Step
	plan  phase.Plan
}

// planMeshJoin plans the steps for the hosts that are not in the mesh yet. It returns nil if all hosts have joined.
func planMeshJoin(ctx context.Context, s *session) (*meshJoin, error) {
	m, err := meshConfig(ctx, s, s.file)
	if err != nil || m == nil {
		return nil, err
	}
	// m.Outside names the hosts that have yet to join.
	m.Outside = slices.DeleteFunc(m.Outside, func(name string) bool { return s.skipped[name] })
	if len(m.Outside) == 0 {
		return nil, nil // no host has to join
	}
	j := &meshJoin{mesh: m, steps: mesh.Join(s.inv, s.hosts, m).Without(func(step phase.Step) bool { return s.skipped[step.Host] })}
	j.plan, err = (&phase.Executor{Hosts: s.hosts}).Plan(ctx, j.steps)
	return j, err
}

// reason returns the sentence that explains why the plan ends after the hosts have joined the mesh.
func (j *meshJoin) reason() string {
	verb := textfmt.Plural(len(j.mesh.Outside), "is", "are")
	return fmt.Sprintf("%s %s not in the mesh yet and must join first: the rest of the plan depends on measurements between the hosts", strings.Join(j.mesh.Outside, ", "), verb)
}

// showMeshJoin shows the plan for the hosts that must join the mesh first, and reports whether the plan ends there.
// out is the file for a saved plan, or empty. Such a partial plan cannot be saved.
func (s *session) showMeshJoin(ctx context.Context, out string) (planEnds bool, err error) {
	j, err := planMeshJoin(ctx, s)
	if j == nil || err != nil {
		return err != nil, err // without an error, no host has to join, and the plan continues
	}
	if out != "" {
		return true, cli.Hint(fmt.Errorf("cannot save a plan: %s", j.reason()), "kubeinit apply -f "+s.file)
	}
	// Apply runs the preflight checks before a host joins, so the plan reports their errors too.
	b := &build{session: s}
	_, _, err = b.preflight(ctx)
	if b.removeAgents != nil {
		err = errors.Join(err, b.removeAgents(context.WithoutCancel(ctx)))
	}
	if err != nil {
		return true, err
	}
	s.view.Plan(j.plan)
	s.warn(j.reason())
	return true, nil
}

// joinMesh asks for confirmation, adds the new hosts to the mesh, and waits until the hosts reach each other.
func (a *Apply) joinMesh(ctx context.Context, s *session) error {
	j, err := planMeshJoin(ctx, s)
	if j == nil || err != nil {
		return err
	}
	if a.Plan != "" {
		return cli.Hint(fmt.Errorf("plan %s is out of date: %s", a.Plan, j.reason()), "kubeinit apply -f "+a.File)
	}
	// Joining changes a host, so the host has to pass the preflight checks first. This first pass is silent: newBuild repeats
	// the checks, also measures the new paths, and prints the warnings.
	quiet := *s
	quiet.warn = func(string) {}
	b := &build{session: &quiet}
	_, _, err = b.preflight(ctx)
	if err == nil {
		if !a.Yes && !a.asksOnce(s) { // a second question will follow, and the user learns why
			s.warn(j.reason())
		}
		const onlyJoinsMesh = true
		err = a.confirmInstallation(s, j.plan, onlyJoinsMesh)
	}
	if err != nil {
		if b.removeAgents != nil {
			err = errors.Join(err, b.removeAgents(context.WithoutCancel(ctx)))
		}
		return err
	}
	e := &phase.Executor{Hosts: s.hosts, Events: s.view.Event, Parallel: a.Parallel}
	r, err := e.Apply(ctx, j.steps)
	if err != nil {
		s.view.Result(r)
		return err
	}
	if err := mesh.Await(ctx, s.inv, s.hosts); err != nil {
		return errors.Join(errors.New("the hosts are in the mesh, and not all of them reach each other"), err)
	}
	return nil
}
