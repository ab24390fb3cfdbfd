package cluster

import (
	"fmt"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// showsSummary reports whether apply shows a summary of the plan instead of each change. It does so only for an interactive
// first installation. A plan for a running cluster is shown in full, because a single change can restart a component or
// evict pods there.
func (a *Apply) showsSummary(s *session) bool {
	interactive := s.console.Terminal && !a.Yes
	firstInstallation := !s.restoring && len(s.ownership.DataHosts()) == 0
	return interactive && firstInstallation && !a.Verbose
}

// asksOnce reports whether the question before the hosts join the mesh covers the whole installation. That requires that all
// hosts are members of the mesh. Sites with gateways or routers may need manual steps, which the user must see first.
func (a *Apply) asksOnce(s *session) bool {
	return a.showsSummary(s) && len(s.inv.Members()) == len(s.inv.Hosts)
}

// confirmInstallation asks for confirmation of a plan of apply. joins says that the plan only joins the hosts to the mesh.
// If the user has agreed to the whole installation with that first plan, a later plan needs a question only if it is destructive.
func (a *Apply) confirmInstallation(s *session, p phase.Plan, joins bool) error {
	hint := applyHint
	if joins {
		hint = meshHint
	}
	if !a.showsSummary(s) || p.Changes() == 0 {
		return a.confirmPlan(s, p, hint)
	}
	s.view.Summary(p)
	if s.agreed && len(p.Destructive()) == 0 {
		return nil
	}
	question := fmt.Sprintf("Make these %d changes on %d hosts?", p.Changes(), len(s.hosts))
	whole := joins && a.asksOnce(s)
	if whole {
		hosts := textfmt.Count(len(s.hosts), "host")
		question = fmt.Sprintf("Join %s to a mesh, and then install Kubernetes %s there?", hosts, s.inv.Cluster.Version)
	}
	err := s.console.Confirm(question, hint)
	s.watch.lap("agree")
	s.agreed = whole && err == nil
	return err
}
