package cluster

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// Selection says which hosts a run changes, and which findings do not stop the run.
//
// A worker can always be skipped. A control plane can be skipped only if the run does not endanger etcd's quorum or
// Kubernetes' version skew policy, and does not change the encryption of Secrets. checkPlanes checks that before the run is
// planned, checkSkipped checks the plan, and checkUpgrade checks an upgrade.
type Selection struct {
	Limit           []string // names of hosts or sites; nil means all hosts
	Ignore          []string // IDs of preflight errors that count as warnings
	SkipUnreachable bool
}

// neverIgnored are the findings that --ignore refuses, with the reason.
var neverIgnored = map[string]string{
	check.QuorumTwoSites.String(): "etcd's quorum is at risk",
	check.PackageVersion.String(): "the version skew policy is at risk",
}

// check refuses unknown names in --limit, and the findings that --ignore must not name.
func (l *Selection) check(inv *inventory.Inventory) error {
	if l.Limit != nil && len(l.Limit) == 0 { // --limit with an empty shell variable must not mean all hosts
		return cli.Usage(errors.New("--limit names no host"))
	}
	for _, name := range l.Limit {
		if inv.Host(name) == nil && inv.Site(name) == nil {
			return cli.Usage(fmt.Errorf("--limit: %q is neither a host nor a site of the inventory", name))
		}
	}
	for _, id := range l.Ignore {
		if why := neverIgnored[id]; why != "" {
			return cli.Usage(fmt.Errorf("--ignore %s is refused: %s", id, why))
		}
	}
	return nil
}

// includes reports whether --limit includes a host, by the host's name or by its site. If a host and a site have the same
// name, that name means the host.
func (l *Selection) includes(inv *inventory.Inventory, h *inventory.Host) bool {
	if len(l.Limit) == 0 || slices.Contains(l.Limit, h.Name) {
		return true
	}
	return slices.Contains(l.Limit, h.Site) && inv.Host(h.Site) == nil
}

// selectHosts puts into s.skipped the hosts that --limit excludes and, with --skip-unreachable, the unreachable hosts.
// s.hosts keeps the hosts to change, and the skipped hosts that the work on other hosts may need.
func (l *Selection) selectHosts(ctx context.Context, s *session) error {
	s.skipped = map[string]bool{}
	s.ignored = l.Ignore
	unreachable := s.probeHosts(ctx)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	var errs []error
	for i := range s.inv.Hosts {
		h := &s.inv.Hosts[i]
		selected := l.includes(s.inv, h)
		err := unreachable[h.Name]
		switch {
		case selected && err == nil: // the run changes this host
			continue
		case selected && !l.SkipUnreachable:
			errs = append(errs, fmt.Errorf("connect to %s: %w", h.Name, err))
		case selected:
			s.warn(fmt.Sprintf("skipping %v", err))
		}
		s.skipped[h.Name] = true
		if err != nil || !servesOthers(ctx, s, h) {
			delete(s.hosts, h.Name)
		}
	}
	switch {
	case len(errs) > 0:
		return cli.Hint(errors.Join(errs...), "kubeinit check -f "+s.file+" shows the fix; --skip-unreachable continues with the other hosts")
	case len(s.skipped) == len(s.inv.Hosts):
		return errors.New("none of the selected hosts is reachable")
	}
	return s.checkPlanes(ctx)
}

// servesOthers reports whether work on other hosts may need h: a control plane, gateway, load balancer or issuer of the mesh.
func servesOthers(ctx context.Context, s *session, h *inventory.Host) bool {
	if h.Is(inventory.ControlPlane) || h.Is(inventory.Gateway) || h.Is(inventory.LoadBalancer) {
		return true
	}
	if s.inv.Site(h.Site).Mesh != inventory.MeshNode {
		return false
	}
	issuer, _ := mesh.IsIssuer(ctx, s.hosts[h.Name]) // a later step reports a missing issuer
	return issuer
}

// skippedPlanes returns the control planes that the run skips. unreachable are the skipped control planes that do not answer.
// spare is the number of further members that etcd can lose and still have a quorum. It is negative if the quorum is lost.
func (s *session) skippedPlanes() (skipped, unreachable []string, spare int) {
	all := s.inv.With(inventory.ControlPlane)
	for _, h := range all {
		if s.skipped[h.Name] {
			skipped = append(skipped, h.Name)
			if s.hosts[h.Name] == nil {
				unreachable = append(unreachable, h.Name)
			}
		}
	}
	quorum := len(all)/2 + 1
	return skipped, unreachable, len(all) - len(unreachable) - quorum
}

// checkPlanes refuses the run if etcd has no quorum without the unreachable control planes, or if a skipped control plane
// is not a member of etcd yet.
func (s *session) checkPlanes(ctx context.Context) error {
	skipped, unreachable, spare := s.skippedPlanes()
	if len(skipped) == 0 {
		return nil
	}
	if spare < 0 {
		return cli.Hint(fmt.Errorf("cannot skip %s: etcd's quorum needs a majority of the control planes", strings.Join(unreachable, ", ")), "kubeinit check -f "+s.file)
	}
	d, err := readDecisions(ctx, s.inv, s.hosts)
	if err != nil {
		return err
	}
	for _, name := range skipped {
		if d == nil || !slices.Contains(d.ControlPlanes, name) {
			return cli.Hint(fmt.Errorf("cannot skip %s: it is a new control plane, and etcd's quorum counts on it", name),
				"include it in this run, or take it out of the inventory until then")
		}
	}
	return nil
}

// checkSkipped refuses two kinds of change while control planes are skipped: a restart or an addition of an etcd member that
// would cost the quorum, and a change of the encryption of Secrets, which every API server must get.
func (s *session) checkSkipped(p phase.Plan) error {
	skipped, unreachable, spare := s.skippedPlanes()
	for _, step := range p.Steps {
		name := path.Base(step.ID)
		// New timers restart an etcd member. kubeadm init, and kubeadm join on a control plane, start or add a member.
		kubeadmOnPlane := name == "kubeadm" && (step.Phase == phase.Init || step.Phase == phase.JoinCP)
		restartsEtcd := name == "etcd-timers" || kubeadmOnPlane
		switch {
		case len(step.Changes) == 0: // the step does nothing
		case restartsEtcd && len(unreachable) > 0 && spare < 1:
			return cli.Hint(fmt.Errorf("%s would restart or add an etcd member on %s, and etcd would lose its quorum without %s", step.Action, step.Host, strings.Join(unreachable, ", ")),
				"bring it back, or remove it with kubeinit reset -f FILE HOST --dead; --limit with workers alone leaves the control planes as they are")
		case (name == "encryption" || name == "encrypted") && len(skipped) > 0:
			return cli.Hint(fmt.Errorf("the encryption of Secrets would change, and the API server on %s could not read them", strings.Join(skipped, ", ")), "include all control planes in this run")
		}
	}
	return nil
}

// checkUpgrade refuses an upgrade that skips a control plane, unless that control plane is reachable and already runs the
// target version. runs has the present versions, and to is the target version.
func (s *session) checkUpgrade(runs plan.Running, to string) error {
	skipped, unreachable, _ := s.skippedPlanes()
	if len(unreachable) > 0 {
		return cli.Hint(fmt.Errorf("cannot skip %s: an upgrade restarts etcd members, and no kubelet may become newer than any API server", strings.Join(unreachable, ", ")),
			"bring it back, or remove it with kubeinit reset -f FILE HOST --dead")
	}
	for _, name := range skipped {
		if runs.APIServers[name] != strings.TrimPrefix(to, "v") {
			return cli.Hint(fmt.Errorf("cannot skip %s: its API server does not run %s yet, and the version skew policy allows no newer kubelet", name, to), "add all control planes to --limit")
		}
	}
	return nil
}

// downgradeErrors returns a copy of the findings in which these errors are only warnings:
//
//   - The errors that --ignore names.
//   - The errors that concern only skipped hosts.
//   - During a restore, control planes in exactly two sites. Package preflight refuses that layout only for a new cluster,
//     and cannot tell a cluster that is being rebuilt on empty hosts from a new cluster.
func (s *session) downgradeErrors(findings []preflight.Finding) []preflight.Finding {
	findings = slices.Clone(findings)
	for _, id := range s.ignored {
		if !slices.ContainsFunc(findings, func(f preflight.Finding) bool { return f.ID.String() == id }) {
			s.warn(fmt.Sprintf("--ignore %s matches no finding", id))
		}
	}
	for i, f := range findings {
		if s.restoring && f.ID == check.QuorumTwoSites {
			findings[i].Severity = preflight.SeverityWarning
		}
		if f.Severity == preflight.SeverityError && (s.concernsOnlySkipped(f) || slices.Contains(s.ignored, f.ID.String())) {
			findings[i].Severity = preflight.SeverityWarning
			findings[i].Text = "ignoring " + f.ID.String() + ": " + f.Text
		}
	}
	return findings
}

// concernsOnlySkipped reports whether a finding is only about skipped hosts, including both ends of each path that it names.
// A finding without hosts is about the whole inventory, so the result is false.
func (s *session) concernsOnlySkipped(f preflight.Finding) bool {
	hasSelectedHost := slices.ContainsFunc(f.Hosts, func(name string) bool { return !s.skipped[name] })
	hasSelectedPath := slices.ContainsFunc(f.Pairs, func(d preflight.Direction) bool { return !s.skipped[d.From] || !s.skipped[d.To] })
	return len(f.Hosts) > 0 && !hasSelectedHost && !hasSelectedPath
}
