package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/upgrade"
)

// Upgrade brings a cluster to the Kubernetes version of the inventory.
type Upgrade struct {
	Options
	DryRun  bool // only show the plan
	Rollout upgrade.Options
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
		r, began, err := s.planAndApply(ctx, e, b.steps, func(p phase.Plan) error {
			if p.Changes() > 0 {
				s.warn("will be lost: the emptyDir volumes of drained pods, the snapshots of earlier upgrades and, with --lose-pods, the pods without a controller")
			}
			return u.confirmPlan(s, p, "kubeinit upgrade --yes; --dry-run shows what it would change")
		})
		if began {
			b.finish(ctx, runOutcome{r, err})
		}
		if err != nil {
			return err
		}
		// Earlier backups cannot be restored beside the upgraded workers.
		if _, err := s.saveAutomaticBackup(ctx); err != nil {
			s.warn(fmt.Sprintf("the upgrade is complete, but has no backup; run kubeinit backup: %v", err))
		}
		return nil
	})
}

// checkInstallable refuses an upgrade if the repositories of a node have no packages of the version. The upgrade would
// otherwise stop halfway, at that node. done reports whether a node needs no packages. The inventory's own packageRepository
// is not checked here, because newestPublished has found the version there.
func (s *packageSource) checkInstallable(ctx context.Context, version string, done func(node string) bool) error {
	if c := s.inv.Cluster; !c.Source.Packaged() || c.PackageRepository != "" {
		return nil
	}
	failed := map[string]error{}
	eachHost(s.inv, len(s.inv.Hosts), func(h *inventory.Host) error {
		if !h.IsNode() || done(h.Name) {
			return nil
		}
		versions, err := s.availableVersions(ctx, h.Name, "kubelet", version+"-")
		if err == nil && len(versions) == 0 {
			err = cli.Hint(fmt.Errorf("%s: no configured repository has packages of Kubernetes %s", h.Name, version),
				"set packageRepository: https://pkgs.k8s.io under cluster: in the inventory, or add the repository of that minor version to each node")
		}
		return err
	}, failed)
	var errs []error
	for _, h := range s.inv.Hosts {
		errs = append(errs, failed[h.Name])
	}
	return errors.Join(errs...)
}

// runtimeUpgrades finds the nodes whose containerd is too old for Kubernetes 1.minor, and returns the version that
// the source offers to each of these nodes. It also records that version in in.Containerd. It fails for a node on which
// kubeinit does not manage containerd, or for which the source has no version that is new enough.
func (s *packageSource) runtimeUpgrades(ctx context.Context, in *steps.Input, minor int) (map[string]string, error) {
	out := map[string]string{}
	var errs []error
	for _, h := range s.inv.Nodes() {
		if in.Skipped[h.Name] {
			continue
		}
		tooOld := containerd.Supported(minor, in.Containerd[h.Name]) // an error, or nil if containerd is supported
		if tooOld == nil {
			continue
		}
		refuse := func(err error) {
			errs = append(errs, cli.Hint(fmt.Errorf("%s: %w", h.Name, err), "install a newer containerd there first, one host after another"))
		}
		if s.inv.ContainerdMode(h) == inventory.ContainerdExisting || s.inv.Cluster.Source == inventory.SourcePreinstalled {
			refuse(tooOld)
			continue
		}
		text, err := s.offeredContainerd(ctx, h.Name)
		if err != nil {
			refuse(errors.Join(tooOld, err))
			continue
		}
		v, err := containerd.ParseVersion("containerd github.com/containerd/containerd " + text)
		if err == nil {
			err = containerd.Supported(minor, v)
		}
		if err != nil {
			refuse(fmt.Errorf("source %s has no newer one: %w", s.inv.Cluster.Source, err))
			continue
		}
		out[h.Name] = text
		in.Containerd[h.Name] = v
	}
	return out, errors.Join(errs...)
}

// upgradeFindings merges all package-version findings into one finding, which explains that an upgrade cannot
// replace preinstalled programs.
func upgradeFindings(findings []preflight.Finding) []preflight.Finding {
	var old []string // the hosts that have binaries of the old version
	findings = slices.DeleteFunc(slices.Clone(findings), func(f preflight.Finding) bool {
		if f.ID != "package-version" {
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
		ID: "package-version", Severity: preflight.SeverityError, Hosts: old,
		Text: "the binaries of the new version are not installed, and source is preinstalled: " + strings.Join(old, ", "),
		Fix:  "set source: packages or bundle in the inventory, and kubeinit replaces them host by host",
	})
}
