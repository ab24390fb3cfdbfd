package phase

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Plan lists the changes that a run would make, in the order of the steps.
type Plan struct {
	Steps []PlanStep `json:"steps"`
}

// PlanStep lists the changes that one step would make.
type PlanStep struct {
	ID      string   `json:"id"`
	Phase   Name     `json:"phase"`
	Host    string   `json:"host"`
	Action  string   `json:"action"`
	Changes []Change `json:"changes,omitempty"`
}

// Changes returns how many changes there are.
func (p *Plan) Changes() int {
	n := 0
	for _, s := range p.Steps {
		n += len(s.Changes)
	}
	return n
}

// Plan inspects the host of every step and changes nothing. It inspects the hosts in parallel, and the steps of one
// host in order. It continues after errors, and returns them with the partial plan.
func (e *Executor) Plan(ctx context.Context, steps []Step) (Plan, error) {
	g, err := newGraph(steps, e.Hosts)
	if err != nil {
		return Plan{}, err
	}
	p := Plan{Steps: make([]PlanStep, len(steps))}
	errs := make([]error, len(steps))
	byHost := map[string][]int{} // the indexes of each host's steps
	var order []string           // the hosts, in the order of their first steps
	for i, s := range steps {
		p.Steps[i] = PlanStep{ID: s.ID, Phase: s.Phase, Host: s.Host, Action: s.Action.String()}
		if len(byHost[s.Host]) == 0 {
			order = append(order, s.Host)
		}
		byHost[s.Host] = append(byHost[s.Host], i)
	}
	slots := make(chan struct{}, e.parallel())
	var wg sync.WaitGroup
	for _, name := range order {
		wg.Go(func() { // ends with its host's last step or with ctx
			slots <- struct{}{}
			defer func() { <-slots }()
			for _, i := range byHost[name] {
				p.Steps[i].Changes, errs[i] = e.inspect(ctx, g.steps[i])
			}
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		return p, context.Cause(ctx)
	}
	return p, errors.Join(errs...)
}

// inspect observes one step for a plan.
func (e *Executor) inspect(ctx context.Context, s Step) ([]Change, error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	began := time.Now()
	e.emit(s, Event{Kind: Started, Text: s.Action.String()})
	var changes []Change
	err := retryIfLost(ctx, func() (err error) {
		changes, err = s.Action.Observe(ctx, e.Hosts[s.Host])
		return err
	})
	if err != nil {
		err = fmt.Errorf("%s: inspect %s: %w", s.ID, s.Action, err)
		e.emit(s, Event{Kind: Failed, Text: err.Error(), Duration: time.Since(began)})
		return nil, err
	}
	e.emit(s, Event{Kind: Observed, Changes: changes, Duration: time.Since(began)})
	return changes, nil
}
