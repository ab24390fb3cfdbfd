package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/atomicfile"
	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
)

// meshOf looks at the hosts that are members of the mesh themselves, and finds meshd for
// them; nil if the inventory has none. Secrets of a mesh that is founded go into a file
// beside the inventory.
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
		kept, err := keepRecovery(file, mesh, secret)
		if err != nil {
			return err
		}
		s.warn(fmt.Sprintf("%s has the only copy of the new mesh's recovery secret; store it safely, away from the hosts", kept))
		return nil
	}
	return m, nil
}

// keepRecovery writes the secret into a file beside an inventory, for its owner alone.
func keepRecovery(inventory, mesh, secret string) (string, error) {
	kept := filepath.Join(filepath.Dir(inventory), mesh+".recovery")
	return kept, atomicfile.WriteFunc(kept, 0o600, func(w io.Writer) error {
		_, err := fmt.Fprintf(w, "Recovery secret of the mesh %s. It alone can replace its root CA keys if they are lost or stolen.\n\n%s\n", mesh, secret)
		return err
	})
}

// joining is how hosts get into the mesh before anything is measured.
type joining struct {
	mesh  *mesh.Config
	steps []phase.Step
	plan  phase.Plan
}

// newJoining looks what is to be done for hosts that are not in the mesh yet; nil if all are.
func newJoining(ctx context.Context, s *session) (*joining, error) {
	m, err := meshOf(ctx, s, s.file)
	if err != nil || m == nil {
		return nil, err
	}
	if m.Outside = slices.DeleteFunc(m.Outside, func(name string) bool { return s.skipped[name] }); len(m.Outside) == 0 {
		return nil, nil //nolint:nilnil // none has to join
	}
	j := &joining{mesh: m, steps: mesh.Join(s.inv, s.hosts, m).Without(func(step phase.Step) bool { return s.skipped[step.Host] })}
	j.plan, err = (&phase.Executor{Hosts: s.hosts}).Plan(ctx, j.steps)
	return j, err
}

// first says why there is no more in a plan.
func (j *joining) first() string {
	verb := "are"
	if len(j.mesh.Outside) == 1 {
		verb = "is"
	}
	return fmt.Sprintf("%s %s not in the mesh yet and must join first: the rest of the plan depends on measurements between the hosts", strings.Join(j.mesh.Outside, ", "), verb)
}

// showJoining is what plan says of hosts that have yet to join. It reports whether that is all.
func (s *session) showJoining(ctx context.Context, out string) (bool, error) {
	j, err := newJoining(ctx, s)
	if j == nil || err != nil {
		return err != nil, err
	}
	if out != "" {
		return true, cli.Hint(fmt.Errorf("cannot save a plan: %s", j.first()), "kubeinit apply -f "+s.file)
	}
	b := &build{session: s}
	if _, _, err = b.preflight(ctx); b.takeBack != nil {
		err = errors.Join(err, b.takeBack(context.WithoutCancel(ctx)))
	}
	if err != nil {
		return true, err
	}
	s.view.Plan(j.plan)
	s.warn(j.first())
	return true, nil
}

// join makes members of the hosts that are not, once somebody agrees, and waits until they
// reach each other.
func (a *Apply) join(ctx context.Context, s *session) error {
	j, err := newJoining(ctx, s)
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
		if !a.Yes {
			s.warn(j.first())
		}
		err = a.agree(s, j.plan, agreeToApply)
	}
	if err != nil {
		if b.takeBack != nil {
			err = errors.Join(err, b.takeBack(context.WithoutCancel(ctx)))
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
