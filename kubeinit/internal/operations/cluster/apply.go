package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// Apply installs a cluster, or converges it to the inventory.
type Apply struct {
	Options
	Plan       string // the file of a saved plan that the changes must match; empty means none
	Redecide   bool   // recompute the decisions from new measurements
	Verbose    bool   // show each change of a first installation, and ask before each of its plans
	KeepFailed bool   // do not roll back a host that failed
}

// Run plans the changes, asks for confirmation and makes the changes. It then saves a backup.
func (a *Apply) Run(ctx context.Context, c Console) error {
	return a.sessionWithSelection().withSession(ctx, c, func(ctx context.Context, s *session) error {
		if err := s.checkAddresses(ctx); err != nil {
			return err
		}
		if err := a.renewCertificates(ctx, s); err != nil {
			return err
		}
		if err := a.converge(ctx, s, buildOptions{}); err != nil {
			return err
		}
		s.finishWithBackup(ctx)
		return nil
	})
}

// converge brings the mesh and then the cluster to the state of the inventory. It plans the steps, has the plan confirmed,
// runs the steps and saves a report. With a saved plan, a comparison with that plan replaces the confirmation.
func (a *Apply) converge(ctx context.Context, s *session, o buildOptions) error {
	if err := a.convergeMesh(ctx, s, o.restore); err != nil {
		return err
	}
	s.watch.lap(phase.Mesh)
	planned, err := a.readSavedPlan()
	if err != nil {
		return err
	}
	o.redecide, o.planned = a.Redecide, planned
	b, err := newBuild(ctx, s, o)
	if err != nil {
		return err
	}
	if a.KeepFailed {
		for i := range b.steps {
			b.steps[i].UndoOnFailure = false
		}
	}
	// The callback approves the plan: by a comparison with the saved plan if there is one, and otherwise by asking the user.
	r, began, err := s.planAndApply(ctx, &phase.Executor{Hosts: s.hosts, Parallel: a.Parallel}, b.steps, func(p phase.Plan) error {
		if err := b.showManualSteps(ctx, beforeRun); err != nil {
			return err
		}
		if planned != nil {
			if len(p.Destructive()) > 0 {
				s.view.Destructive(p)
			}
			return a.checkPlanUnchanged(planned, b.planFile(p))
		}
		const onlyJoinsMesh = false
		return a.confirmInstallation(s, p, onlyJoinsMesh)
	})
	if !began { // no step has run, so the uploaded agents are the only change to undo
		return errors.Join(err, b.removeAgents(context.WithoutCancel(ctx)))
	}
	b.finish(ctx, runOutcome{r, err})
	if ctx.Err() != nil {
		return err
	}
	return errors.Join(err, b.showManualSteps(ctx, afterRun)) // a missing manual step may be the cause of a failure
}

// readSavedPlan reads the file that --plan names. It returns nil without that flag.
func (a *Apply) readSavedPlan() (*plan.File, error) {
	if a.Plan == "" {
		return nil, nil
	}
	text, err := ReadText(a.Plan, maxPlanFile, "a plan written by kubeinit plan -o")
	if err != nil {
		return nil, err
	}
	saved, err := plan.DecodeFile(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", a.Plan, err)
	}
	return saved, nil
}

// checkPlanUnchanged returns an error that lists the differences, if the present plan differs from the saved plan.
func (a *Apply) checkPlanUnchanged(saved, present *plan.File) error {
	d := plan.Compare(saved, present)
	if len(d) == 0 {
		return nil
	}
	lines := make([]string, len(d))
	for i, x := range d {
		lines[i] = x.String()
	}
	return cli.Hint(fmt.Errorf("plan %s is out of date:\n%s", a.Plan, strings.Join(lines, "\n")), "kubeinit plan -f "+a.File+" -o "+a.Plan)
}

// applyHint says what to type if apply needs a confirmation and has no terminal.
const applyHint = "kubeinit apply --yes, or kubeinit plan -o PLAN and apply --plan PLAN"

// meshHint replaces applyHint before a change of the mesh, for which no plan can be saved.
const meshHint = "kubeinit apply --yes"
