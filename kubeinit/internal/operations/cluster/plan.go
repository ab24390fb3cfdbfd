package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// Plan shows what Apply would change.
type Plan struct {
	File      string // the path of the inventory
	Out       string // the file to save the plan to; empty means none
	Redecide  bool   // recompute the decisions from new measurements
	Selection Selection
}

// Run inspects the hosts and shows the plan.
func (o *Plan) Run(ctx context.Context, c Console) error {
	return sessionConfig{file: o.File, check: o.Selection.check, reach: o.Selection.reach, shown: true}.use(ctx, c, func(ctx context.Context, s *session) (err error) {
		if err := s.checkAddresses(ctx); err != nil {
			return err
		}
		s.warnOfCertificates(ctx)
		state := mesh.Inspect(ctx, s.inv, s.hosts)
		s.warnOfLostRoot(state)
		s.warnOfUnlistedMembers(ctx)
		if all, err := s.showReconnect(ctx, state, o.Out); all || err != nil {
			return err
		}
		if all, err := s.showMeshJoin(ctx, o.Out); all || err != nil {
			return err
		}
		b, err := newBuild(ctx, s, buildOptions{redecide: o.Redecide})
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, b.removeAgents(context.WithoutCancel(ctx))) }()
		p, err := (&phase.Executor{Hosts: s.hosts}).Plan(ctx, b.steps)
		s.view.Plan(p)
		err = errors.Join(err, s.checkSkipped(p), b.showManualSteps(ctx, false))
		if err != nil || o.Out == "" {
			return err
		}
		return savePlan(o.Out, b.planFile(p))
	})
}

// planFile is the form in which a plan is kept.
func (b *build) planFile(p phase.Plan) *plan.File {
	kept := make([]plan.Step, len(p.Steps))
	for i, s := range p.Steps {
		kept[i].ID = s.ID
		for _, c := range s.Changes {
			kept[i].Changes = append(kept[i].Changes, plan.Change(c))
		}
	}
	return plan.NewFile(b.decisions, kept)
}

// savePlan writes a plan to a file. It replaces only a plan for a cluster of the same name.
func savePlan(file string, p *plan.File) error {
	text, err := p.Encode()
	if err != nil {
		return err
	}
	return outfile.Replace(outfile.Resolve(file), text, 0o600, func(r io.Reader) error {
		var old plan.File
		if json.NewDecoder(io.LimitReader(r, maxPlanFile)).Decode(&old) != nil || old.Format == 0 || old.Decisions.Cluster != p.Decisions.Cluster {
			return fmt.Errorf("is not a plan for the cluster %s", p.Decisions.Cluster)
		}
		return nil
	})
}
