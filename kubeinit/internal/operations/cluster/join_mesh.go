package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// meshOf inspects the hosts that are their own gateways, and finds meshd for them. It returns nil if the inventory
// has no such hosts. The recovery secret of a new mesh is saved beside the inventory.
func meshOf(ctx context.Context, s *session, file string) (*mesh.Config, error) {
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
	meshd, errs := w.programs(ctx, "meshd", members, s.hosts)
	if len(errs) > 0 {
		return nil, joinByHost(errs)
	}
	m.Program = func(name string) action.Content { return action.Content(meshd[name]) }
	m.Recovery = func(mesh, secret string) error {
		kept, err := saveRecoverySecret(file, mesh, secret)
		if err != nil {
			return err
		}
		s.warn(fmt.Sprintf("%s has the only copy of the new mesh's recovery secret; store it safely, away from the hosts", kept))
		return nil
	}
	return m, nil
}

// saveRecoverySecret writes the secret into a new file beside an inventory, for its owner alone. mesh has the mesh's ID.
func saveRecoverySecret(inventory, mesh, secret string) (string, error) {
	file := recoveryFile(inventory, mesh)
	return file, outfile.Create(file, fmt.Appendf(nil, "Recovery secret of the mesh %s. It alone can replace its root CA keys if they are lost or stolen.\n\n%s\n", mesh, secret), 0o600)
}

// meshJoin is how hosts get into the mesh before anything is measured.
type meshJoin struct {
	mesh  *mesh.Config
	steps []phase.Step
	plan  phase.Plan
}

// planMeshJoin plans the steps for the hosts that are not in the mesh yet. It returns nil if all hosts have joined.
func planMeshJoin(ctx context.Context, s *session) (*meshJoin, error) {
	m, err := meshOf(ctx, s, s.file)
	if err != nil || m == nil {
		return nil, err
	}
	if m.Outside = slices.DeleteFunc(m.Outside, func(name string) bool { return s.skipped[name] }); len(m.Outside) == 0 {
		return nil, nil // none has to join
	}
	j := &meshJoin{mesh: m, steps: mesh.Join(s.inv, s.hosts, m).Without(func(step phase.Step) bool { return s.skipped[step.Host] })}
	j.plan, err = (&phase.Executor{Hosts: s.hosts}).Plan(ctx, j.steps)
	return j, err
}

// first explains why the plan ends after the hosts have joined the mesh.
func (j *meshJoin) first() string {
	verb := textfmt.Plural(len(j.mesh.Outside), "is", "are")
	return fmt.Sprintf("%s %s not in the mesh yet and must join first: the rest of the plan depends on measurements between the hosts", strings.Join(j.mesh.Outside, ", "), verb)
}

// showMeshJoin shows the plan for the hosts that must join the mesh first, and reports whether the plan ends there.
func (s *session) showMeshJoin(ctx context.Context, out string) (bool, error) {
	j, err := planMeshJoin(ctx, s)
	if j == nil || err != nil {
		return err != nil, err
	}
	if out != "" {
		return true, cli.Hint(fmt.Errorf("cannot save a plan: %s", j.first()), "kubeinit apply -f "+s.file)
	}
	b := &build{session: s}
	if _, _, err = b.preflight(ctx); b.removeAgents != nil {
		err = errors.Join(err, b.removeAgents(context.WithoutCancel(ctx)))
	}
	if err != nil {
		return true, err
	}
	s.view.Plan(j.plan)
	s.warn(j.first())
	return true, nil
}

// join asks for confirmation, adds the new hosts to the mesh, and waits until the hosts reach each other.
func (a *Apply) join(ctx context.Context, s *session) error {
	j, err := planMeshJoin(ctx, s)
	if j == nil || err != nil {
		return err
	}
	if a.Plan != "" {
		return cli.Hint(fmt.Errorf("plan %s is out of date: %s", a.Plan, j.first()), "kubeinit apply -f "+a.File)
	}
	// Joining changes a host, so it has to pass preflight first. The second run, which also
	// measures the new paths, prints the warnings.
	quiet := *s
	quiet.warn = func(string) {}
	b := &build{session: &quiet}
	if _, _, err = b.preflight(ctx); err == nil {
		if !a.Yes && !a.asksOnce(s) {
			s.warn(j.first())
		}
		err = a.confirmInstallation(s, j.plan, true)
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
