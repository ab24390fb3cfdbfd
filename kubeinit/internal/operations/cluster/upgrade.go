package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/upgrade"
)

// Upgrade brings a cluster to the Kubernetes version of the inventory.
type Upgrade struct {
	Options
	DryRun  bool            // only show the plan
	Rollout upgrade.Options // how the hosts are drained and upgraded
}

// Run plans the upgrade, asks for confirmation and upgrades the hosts.
func (u *Upgrade) Run(ctx context.Context, c Console) error {
	if u.Rollout.Drain.Timeout < time.Second {
		return cli.Usage(fmt.Errorf("--drain-timeout %v: want at least a second", u.Rollout.Drain.Timeout))
	}
	o := u.sessionWithSelection()
	o.locked = !u.DryRun
	return o.withSession(ctx, c, func(ctx context.Context, s *session) (err error) {
		if err := s.checkAddresses(ctx); err != nil {
			return err
		}
		b, err := newBuild(ctx, s, buildOptions{upgrade: &u.Rollout})
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, b.removeAgents(context.WithoutCancel(ctx))) }()
		e := &phase.Executor{Hosts: s.hosts, Command: "kubeinit upgrade"}
		if u.DryRun {
			p, err := e.Plan(ctx, b.steps)
			s.view.Plan(p)
			return err
		}
		agreed := u.Yes // a plan without changes is not confirmed
		r, began, err := s.planAndApply(ctx, e, b.steps, func(p phase.Plan) error {
			if p.Changes() > 0 {
				agreed = true
				s.warn("will be lost: the emptyDir volumes of drained pods, the upgrade's copies of etcd's data " +
					"and, with --lose-pods, the pods without a controller")
			}
			return u.confirmPlan(s, p, "kubeinit upgrade --yes; --dry-run shows what it would change")
		})
		if began {
			b.finish(ctx, runOutcome{r, err})
		}
		if err != nil {
			return err
		}
		s.finishUpgrade(ctx, "v"+b.decisions.Versions.Kubernetes, agreed)
		return nil
	})
}

// finishUpgrade saves a backup of a cluster whose upgrade is verified. A restore of an earlier backup would be refused, because
// no kubelet may be newer than the restored API servers. Only with that backup and with the user's consent does finishUpgrade
// delete the copies of etcd's data. A failure is only a warning, because the cluster is upgraded.
func (s *session) finishUpgrade(ctx context.Context, tag string, agreed bool) {
	const retry = "run kubeinit upgrade --yes again"
	if err := s.saveCurrentBackup(ctx); err != nil {
		s.warn(fmt.Sprintf("the upgrade is complete, but has no backup, so the copies of etcd's data stay; %s: %v", retry, err))
		return
	}
	if !agreed {
		return
	}
	for _, h := range controlPlanes(s.inv, s.hosts) {
		if s.skipped[h.Name()] {
			continue
		}
		others, err := upgrade.DeleteCopies(ctx, h, tag)
		if err != nil {
			s.warn(fmt.Sprintf("%s keeps copies of etcd's data, with old Secrets; %s: %v", h.Name(), retry, err))
		}
		for _, dir := range others {
			s.warn(fmt.Sprintf("%s keeps %s, which is not of this upgrade and has old Secrets; delete it if nobody needs it", h.Name(), dir))
		}
	}
}

// upgradeFindings adapts the preflight findings to an upgrade. If the programs are preinstalled, preflight reports
// package-version for each host that has the old version. upgradeFindings merges those findings into one finding, which
// explains that an upgrade cannot replace preinstalled programs.
func upgradeFindings(findings []preflight.Finding) []preflight.Finding {
	var old []string // the hosts that have binaries of the old version
	findings = slices.DeleteFunc(slices.Clone(findings), func(f preflight.Finding) bool {
		if f.ID != check.PackageVersion {
			return false
		}
		for _, h := range f.Hosts {
			if !slices.Contains(old, h) {
				old = append(old, h)
			}
		}
		return true
	})
	if len(old) == 0 {
		return findings
	}
	return append(findings, preflight.Finding{
		ID: check.PackageVersion, Severity: preflight.SeverityError, Hosts: old,
		Text: "the binaries of the new version are not installed, and source is preinstalled: " + strings.Join(old, ", "),
		Fix:  "set source: packages or bundle in the inventory, and kubeinit replaces them host by host",
	})
}
