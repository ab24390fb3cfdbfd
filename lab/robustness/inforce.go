//go:build linux

package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/robustness/model"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// checkInForce holds the gateways to their reports: once a gateway has reported a rule or a revocation as in force, no packet
// that is sent afterwards may pass. checkACLVersions has seen the reports of the rules, and a reload returns when its
// settings are in force.
func (r *run) checkInForce(ctx context.Context, step scenario.Step) error {
	revokes := step.Op.Is(scenario.Revoke, scenario.RemoveMember)
	if !step.Op.SetsRules() && step.Op != scenario.Accept && !revokes {
		return nil
	}
	forbidden := r.traffic.selected(func(p *probe) bool {
		return r.model.Reporters(p.Flow) != nil && (p.want.Reason == model.Revoked) == revokes
	})
	if revokes {
		if err := meshlab.Await(ctx, func() error { return r.checkRoutesAreGone(ctx, forbidden) }); err != nil {
			return err
		}
	}
	r.traffic.forbid(forbidden)
	r.round(ctx, forbidden, resend, false)
	return nil
}

// checkRoutesAreGone returns an error while a gateway lists a route to the revoked end of a flow.
func (r *run) checkRoutesAreGone(ctx context.Context, probes []*probe) error {
	tables := make(map[string]routes)
	for _, p := range probes {
		for _, name := range r.model.Reporters(p.Flow) {
			if _, read := tables[name]; !read {
				table, err := r.routes(ctx, r.daemon(name))
				if err != nil {
					return err
				}
				tables[name] = table
			}
			revoked := r.model.RevokedEnd(p.Flow)
			if slices.ContainsFunc(tables[name], func(r route) bool { return !r.Local && r.Prefix.Contains(revoked.Mesh[0]) }) {
				return fmt.Errorf("%s still routes the revoked %s", name, revoked.Name)
			}
		}
	}
	return nil
}

// forbid puts the prohibitions of some probes into force, from the next round on.
func (t *traffic) forbid(probes []*probe) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range probes {
		if p.forbiddenFrom == 0 {
			p.forbiddenFrom = t.round + 1
		}
	}
}
