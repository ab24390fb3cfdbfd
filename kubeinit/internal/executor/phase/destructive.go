package phase

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// A step may destroy data only if the operator has seen that in a plan. The caller makes a plan, shows its Destructive
// steps, and passes the plan to Approve. Apply inspects each host again, and fails a step that would destroy data
// without that approval. PlanUndo makes the plan that shows the losses of a rollback.

// Destructive returns the plan's steps that destroy data. Each returned step lists only its destructive changes.
func (p *Plan) Destructive() []PlanStep {
	var steps []PlanStep
	for _, s := range p.Steps {
		s.Changes = slices.DeleteFunc(slices.Clone(s.Changes), func(c Change) bool { return c.Destroys == "" })
		if len(s.Changes) > 0 {
			steps = append(steps, s)
		}
	}
	return steps
}

// Approve allows the destructive steps of a plan. Apply refuses every other destructive step, such as a step that
// has become destructive since the plan was made.
func (e *Executor) Approve(p Plan) {
	e.approved = nil
	for _, s := range p.Destructive() {
		e.approved = append(e.approved, s.ID)
	}
}

// checkApproved returns an error if a step would destroy data without approval.
func (e *Executor) checkApproved(s Step, changes []Change) error {
	for _, c := range changes {
		if c.Destroys != "" && !slices.Contains(e.approved, s.ID) {
			return cli.Hint(fmt.Errorf("%s would destroy %s, which was not in the approved plan", c.What, c.Destroys), "repeat the command to see the new plan")
		}
	}
	return nil
}

// Destroyer is an action that can say in an operator's words what its Undo destroys.
type Destroyer interface {
	UndoDestroys() string
}

// PlanUndo returns what Undo would do, and changes nothing. It lists each step whose rollback deletes directories.
// One further entry for each host counts the remaining transactions.
func (e *Executor) PlanUndo(ctx context.Context, steps []Step, hosts []string) (Plan, error) {
	var p Plan
	for _, name := range hosts {
		log, err := e.openForUndo(ctx, e.Hosts[name])
		if err != nil {
			return p, err
		}
		others := 0
		for _, tx := range e.toUndo(log) {
			paths, err := tx.Losses(ctx, e.Hosts[name])
			if err != nil {
				return p, err
			}
			loss := strings.Join(paths, ", ")
			// A step that ran twice destroys the same things, and is listed once.
			isListed := slices.ContainsFunc(p.Steps, func(s PlanStep) bool { return s.ID == tx.Step })
			if loss == "" || isListed {
				others++
				continue
			}
			// Prefer the action's own description of the loss to the list of paths.
			if i := slices.IndexFunc(steps, func(s Step) bool { return s.ID == tx.Step }); i >= 0 {
				if a, ok := steps[i].Action.(Destroyer); ok {
					loss = a.UndoDestroys()
				}
			}
			phase, _, _ := strings.Cut(tx.Step, "/")
			p.Steps = append(p.Steps, PlanStep{
				ID: tx.Step, Phase: Name(phase), Host: name, Action: tx.Action,
				Changes: []Change{{What: "roll back " + tx.Action, Destroys: loss}},
			})
		}
		if others > 0 {
			p.Steps = append(p.Steps, PlanStep{
				ID: "reset/" + name + "/journal", Host: name, Action: "journal",
				Changes: []Change{{What: fmt.Sprintf("restore files, units, packages and network settings of %d steps", others)}},
			})
		}
	}
	return p, nil
}
