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
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// Selection says which hosts a run changes, and which findings do not stop the run.
type Selection struct {
	Limit           []string // names of hosts or sites; nil means all hosts
	Ignore          []string // IDs of preflight errors that count as warnings
	SkipUnreachable bool
}

// neverIgnored are the findings that --ignore refuses, with the reason.
var neverIgnored = map[string]string{
	preflight.TwoSites: "etcd's quorum is at risk",
	"package-version":  "the version skew policy is at risk",
}

// check refuses flags that do not go with the inventory.
func (l *Selection) check(inv *inventory.Inventory) error {
	if l.Limit != nil && len(l.Limit) == 0 { // such as an empty variable, which must not mean all hosts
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

// names reports whether --limit includes a host. A host's name goes before a site's.
func (l *Selection) names(inv *inventory.Inventory, h *inventory.Host) bool {
	return len(l.Limit) == 0 || slices.Contains(l.Limit, h.Name) || slices.Contains(l.Limit, h.Site) && inv.Host(h.Site) == nil
}

// reach fills s.skipped, and leaves in s.hosts the hosts to change and those that serve them.
func (l *Selection) reach(ctx context.Context, s *session) error {
	s.skipped, s.ignored = map[string]bool{}, l.Ignore
	unreachable := s.probeHosts(ctx)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	var errs []error
	for i := range s.inv.Hosts {
		h := &s.inv.Hosts[i]
		named, err := l.names(s.inv, h), unreachable[h.Name]
		switch {
		case named && err == nil:
			continue
		case named && !l.SkipUnreachable:
			errs = append(errs, fmt.Errorf("connect to %s: %w", h.Name, err))
		case named:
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

// servesOthers reports whether work on other hosts may need this one.
func servesOthers(ctx context.Context, s *session, h *inventory.Host) bool {
	if h.Is(inventory.ControlPlane) || h.Is(inventory.Gateway) || h.Is(inventory.LoadBalancer) {
		return true
	}
	if s.inv.Site(h.Site).Mesh != inventory.MeshNode {
		return false
	}
	issuer, _ := mesh.IsIssuer(ctx, s.hosts[h.Name]) // without an issuer, a later step says so
	return issuer
}

// skippedPlanes returns the control planes that are not changed, those of them that are
// unreachable, and how many more etcd could lose.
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
	return skipped, unreachable, len(all) - len(unreachable) - (len(all)/2 + 1)
}

// checkPlanes refuses to skip control planes without which etcd has no quorum, or which are
// not members yet.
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

// checkSkipped refuses changes that are unsafe without all control planes.
func (s *session) checkSkipped(p phase.Plan) error {
	skipped, unreachable, spare := s.skippedPlanes()
	for _, step := range p.Steps {
		name := path.Base(step.ID)
		restarts := name == "etcd-timers" || name == "kubeadm" && (step.Phase == phase.Init || step.Phase == phase.JoinCP)
		switch {
		case len(step.Changes) == 0:
		case restarts && len(unreachable) > 0 && spare < 1:
			return cli.Hint(fmt.Errorf("%s would restart or add an etcd member on %s, and etcd would lose its quorum without %s", step.Action, step.Host, strings.Join(unreachable, ", ")),
				"bring it back, or remove it with kubeinit reset --dead; --limit with workers alone leaves the control planes as they are")
		case (name == "encryption" || name == "encrypted") && len(skipped) > 0:
			return cli.Hint(fmt.Errorf("the encryption of Secrets would change, and the API server on %s could not read them", strings.Join(skipped, ", ")), "include all control planes in this run")
		}
	}
	return nil
}

// checkUpgrade refuses to skip a control plane that is behind, or unreachable.
func (s *session) checkUpgrade(runs plan.Running, to string) error {
	skipped, unreachable, _ := s.skippedPlanes()
	if len(unreachable) > 0 {
		return cli.Hint(fmt.Errorf("cannot skip %s: an upgrade restarts etcd members, and no kubelet may become newer than any API server", strings.Join(unreachable, ", ")),
			"bring it back, or remove it with kubeinit reset --dead")
	}
	for _, name := range skipped {
		if runs.APIServers[name] != strings.TrimPrefix(to, "v") {
			return cli.Hint(fmt.Errorf("cannot skip %s: its API server does not run %s yet, and the version skew policy allows no newer kubelet", name, to), "add all control planes to --limit")
		}
	}
	return nil
}

// tolerate turns into warnings the errors that --ignore names, and those of skipped hosts alone. A cluster that is being
// restored exists although no host may show that, so its shape is only a warning too.
func (s *session) tolerate(findings []preflight.Finding) []preflight.Finding {
	findings = slices.Clone(findings)
	for _, id := range s.ignored {
		if !slices.ContainsFunc(findings, func(f preflight.Finding) bool { return f.ID == id }) {
			s.warn(fmt.Sprintf("--ignore %s matches no finding", id))
		}
	}
	for i, f := range findings {
		changed := len(f.Hosts) == 0 || slices.ContainsFunc(f.Hosts, func(name string) bool { return !s.skipped[name] }) ||
			slices.ContainsFunc(f.Pairs, func(d preflight.Direction) bool { return !s.skipped[d.From] || !s.skipped[d.To] })
		if s.restoring && f.ID == preflight.TwoSites {
			findings[i].Severity = preflight.SeverityWarning
		}
		if f.Severity == preflight.SeverityError && (!changed || slices.Contains(s.ignored, f.ID)) {
			findings[i].Severity, findings[i].Text = preflight.SeverityWarning, "ignoring "+f.ID+": "+f.Text
		}
	}
	return findings
}
