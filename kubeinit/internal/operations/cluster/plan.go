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

// Run inspects the hosts and shows the plan. If members need new addresses, or hosts must join the mesh, Run shows only those
// steps, because the rest of the plan depends on measurements through the mesh.
func (o *Plan) Run(ctx context.Context, c Console) error {
	config := sessionConfig{file: o.File, check: o.Selection.check, selectHosts: o.Selection.selectHosts, withView: true}
	return config.withSession(ctx, c, func(ctx context.Context, s *session) (err error) {
		if err := s.checkAddresses(ctx); err != nil {
			return err
		}
		s.warnOfCertificates(ctx)
		state := mesh.Inspect(ctx, s.inv, s.hosts)
		s.warnOfRoot(state)
		s.warnOfUnlistedMembers(ctx)
		if planEnds, err := s.showReconnect(ctx, state, o.Out); planEnds || err != nil {
			return err
		}
		if planEnds, err := s.showMeshJoin(ctx, o.Out); planEnds || err != nil {
			return err
		}
		b, err := newBuild(ctx, s, buildOptions{redecide: o.Redecide})
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, b.removeAgents(context.WithoutCancel(ctx))) }()
		p, err := (&phase.Executor{Hosts: s.hosts}).Plan(ctx, b.steps)
		s.view.Plan(p)
		err = errors.Join(err, s.checkSkipped(p), b.showManualSteps(ctx, beforeRun))
		if err != nil || o.Out == "" {
			return err
		}
		return savePlan(o.Out, b.planFile(p))
	})
}

// planFile converts a plan and the decisions to the form that savePlan writes.
func (b *build) planFile(p phase.Plan) *plan.File {
	saved := make([]plan.Step, len(p.Steps))
	for i, s := range p.Steps {
		saved[i].ID = s.ID
		for _, c := range s.Changes {
			saved[i].Changes = append(saved[i].Changes, plan.Change{What: c.What, From: c.From, To: c.To, Destroys: c.Destroys})
		}
	}
	return plan.NewFile(b.decisions, saved)
}

// savePlan writes a plan to a file. It replaces only a plan for a cluster of the same name.
func savePlan(file string, p *plan.File) error {
	text, err := p.Encode()
	if err != nil {
		return err
	}
	return outfile.Replace(outfile.Resolve(file), text, 0o600, func(r io.Reader) error {
		var old plan.File
		err := json.NewDecoder(io.LimitReader(r, maxPlanFile)).Decode(&old)
		isPlan := err == nil && old.Format != 0
		if !isPlan || old.Decisions.Cluster != p.Decisions.Cluster {
			return fmt.Errorf("is not a plan for the cluster %s", p.Decisions.Cluster)
		}
		return nil
	})
}
