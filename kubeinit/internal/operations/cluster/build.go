package cluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/etcdtune"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/status"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/upgrade"
)

// build holds the measurements, decisions and steps of one run.
type build struct {
	*session
	report    preflight.Report
	runs      plan.Running
	decisions plan.Decisions
	verdicts  []plan.Verdict
	steps     []phase.Step
	lent      []lent.Record
	kept      bool // an earlier run decided
	upgrades  bool // it is brought to another version, instead of built
	// removeAgents removes the program from the hosts, if nothing is built.
	removeAgents func(context.Context) error
}

// buildOptions are the options of newBuild.
type buildOptions struct {
	// redecide recomputes the decisions from the new measurements.
	redecide bool
	// upgrade brings the cluster to the version of the inventory; nil builds.
	upgrade *upgrade.Options
	// planned is the saved plan, or nil. Its decisions apply unless the cluster has stored decisions.
	planned *plan.File
	// restore rebuilds the first control plane from a backup; nil builds.
	restore *backup.Backup
}

// newBuild runs the preflight checks, makes the decisions and builds the steps. Findings that prevent the run are
// returned as an error that cli.Faults marks.
func newBuild(ctx context.Context, s *session, o buildOptions) (_ *build, err error) {
	b := &build{session: s, upgrades: o.upgrade != nil}
	inv, hosts := s.inv, s.hosts
	var errs []error
	earlier, err := o.decided(ctx, s)
	if err != nil {
		return nil, err
	}
	if earlier != nil && o.restore == nil {
		if _, err := kube.NewClient(inv, hosts, "").FindPlane(ctx); err != nil && !errors.Is(err, kube.ErrNoCluster) {
			s.warn("no API server is ready, so this may take minutes and fail; kubeinit status names the cause; after a loss of etcd's quorum, use kubeinit restore")
		}
	}
	runs := running(ctx, inv, hosts)
	runs.Skipped = s.skipped
	if earlier != nil {
		runs.Lent = earlier.Lent
	}
	if v := o.version(inv, runs, earlier); v != nil {
		return nil, cli.Faults(cli.Hint(errors.New(v.Reason), v.Fix))
	}
	s.watch.lap(phase.Decide)
	defer func() {
		if err != nil && b.removeAgents != nil {
			err = errors.Join(err, b.removeAgents(context.WithoutCancel(ctx)))
		}
	}()
	src, program, err := b.preflight(ctx)
	if err != nil {
		return nil, err
	}
	if b.kept = earlier != nil; !b.kept && o.planned != nil {
		earlier = &o.planned.Decisions
	}
	if b.kept {
		b.checkUnlistedNodes(ctx, earlier)
		earlier.ForgetMoved(inv, func(name string) bool {
			h := b.report.Host(name)
			return h != nil && h.Facts != nil && !h.Facts.Member && len(runs.Kubelets) > 0 && runs.Kubelets[name] == ""
		})
	}
	seen := observed(&b.report)
	decided := earlier
	if b.upgrades {
		decided = nil // on another version
	}
	if seen.Offered, err = src.offered(ctx, decided); err != nil {
		return nil, err
	}
	seen.Running, b.runs = runs, runs
	b.decisions, b.verdicts = plan.Decide(inv, seen, earlier, plan.Options{Redecide: o.redecide, Upgrade: b.upgrades})
	if b.upgrades {
		if err := s.checkUpgrade(runs, b.decisions.Versions.Kubernetes); err != nil {
			return nil, err
		}
	}
	for _, v := range b.verdicts {
		switch v.Level {
		case etcdtune.Refuse:
			errs = append(errs, cli.Hint(errors.New(v.Reason), v.Fix))
		case etcdtune.Warn:
			s.warn(v.Reason + "; " + v.Fix)
		}
	}
	if len(errs) > 0 {
		return nil, cli.Faults(errors.Join(errs...))
	}
	defer s.watch.lap(phase.Decide)
	return b, b.makeSteps(ctx, src, program, o)
}

// preflight checks the hosts and the network, and sets b.report. It writes only the program that
// measures; b.removeAgents, unless nil, removes that again.
func (b *build) preflight(ctx context.Context) (src *packageSource, program programs, err error) {
	inv, hosts := b.inv, b.hosts
	if err := containerd.CheckSyntax(inv.Cluster.Containerd.ExtraTOML); err != nil { // before a host joins the mesh
		return nil, program, cli.Hint(err, "correct cluster.containerd.extraToml in "+b.file)
	}
	if b.upgrades {
		src, err = newPackageSource(inv, hosts)
	} else {
		src, err = optionalPackageSource(inv, hosts)
	}
	if err != nil {
		return nil, program, err
	}
	w, err := thisWorkstation()
	if err != nil {
		return nil, program, err
	}
	program, missing := w.agents(ctx, inv, hosts)
	if len(missing) > 0 {
		return nil, program, joinByHost(missing)
	}
	if b.removeAgents, err = uploadAgents(ctx, hosts, program); err != nil {
		return nil, program, err
	}
	if b.report, err = observe(ctx, inv, hosts, program, nil); err != nil {
		return nil, program, err
	}
	b.watch.lap(phase.Matrix)
	findings := append(preflight.Findings(&b.report, inv), src.findings(&b.report)...)
	if b.upgrades {
		findings = upgradeFindings(findings)
	}
	return src, program, b.reportFindings(findings)
}

// reportFindings prints the warnings among the findings, and returns the errors.
func (s *session) reportFindings(findings []preflight.Finding) error {
	var errs []error
	for _, f := range s.tolerate(findings) {
		if f.Severity != preflight.SeverityError {
			s.warn(f.Text + "; " + f.Fix)
			continue
		}
		text := f.Text
		if len(f.Hosts) > 0 {
			text = strings.Join(f.Hosts, ", ") + ": " + text
		}
		errs = append(errs, cli.Hint(fmt.Errorf("%s [%s]", text, f.ID), f.Fix))
	}
	return cli.Faults(errors.Join(errs...))
}

// decided returns the decisions that the cluster was built with, nil if there is none.
func (o *buildOptions) decided(ctx context.Context, s *session) (*plan.Decisions, error) {
	if o.restore != nil {
		return o.restore.Decisions, nil
	}
	if err := checkNotRestoring(ctx, s); err != nil {
		return nil, err
	}
	return readDecisions(ctx, s.inv, s.hosts)
}

// version refuses an inventory whose version is incompatible with the running version.
func (o *buildOptions) version(inv *inventory.Inventory, runs plan.Running, earlier *plan.Decisions) *plan.Verdict {
	if o.upgrade != nil {
		if v := plan.Rollout(inv, runs, inv.Cluster.Version); v != nil || earlier != nil {
			return v
		}
		return &plan.Verdict{
			Reason: "no control plane has " + kube.DecisionsFile + ", so it is not known how the cluster was built",
			Fix:    "set version: in the inventory to the running version; kubeinit apply then writes the file",
		}
	}
	return plan.Upgrade(inv, runs, earlier, o.redecide)
}

// checkUnlistedNodes warns of Nodes that are neither in the inventory nor lent. It also drops the decisions for
// hosts that have left both the inventory and the cluster. If the API does not answer, a later step reports that.
func (b *build) checkUnlistedNodes(ctx context.Context, earlier *plan.Decisions) {
	names, err := status.UnlistedNodes(ctx, b.inv, b.hosts)
	if err != nil {
		return
	}
	if len(earlier.Lent) > 0 {
		if b.lent, err = lentNodes(ctx, kube.NewClient(b.inv, b.hosts, ""), earlier, names); err != nil {
			b.warn(fmt.Sprintf("the configuration of lent nodes is not updated: %v", err))
		}
	}
	for _, name := range names {
		if _, isLent := earlier.Lent[name]; !isLent {
			b.warn(fmt.Sprintf("node %s is not in the inventory; to remove it, add it again and run kubeinit reset %s", name, name))
		}
	}
	for name := range earlier.NodeRanges {
		if b.inv.Host(name) == nil && !slices.Contains(names, name) {
			earlier.Forget(name, b.inv)
		}
	}
}

func (b *build) makeSteps(ctx context.Context, src *packageSource, program programs, options buildOptions) error {
	in := steps.Input{
		Inventory: b.inv, Decisions: b.decisions, Program: program.of, Hosts: b.hosts, Skipped: b.skipped,
		Random: rand.Reader, Warn: b.warn, Lent: b.lent,
	}
	if c := b.inv.Cluster.CNI; c.Mode == inventory.CNIManifest {
		var err error
		if in.Manifest, err = ReadText(c.Manifest, maxManifest, "a manifest"); err != nil {
			return err
		}
	}
	if err := src.runtimes(ctx, &b.report, &in); err != nil {
		return err
	}
	if options.upgrade == nil { // an upgrade leaves the test bed as it is
		if err := addAgentImages(ctx, b.inv, b.hosts, &in); err != nil {
			return err
		}
	}
	var err error
	if in.Mesh, err = meshOf(ctx, b.session, ""); err != nil {
		return err
	}
	in.MeshSecrets, err = b.meshSecretsForSchedule(ctx)
	if err != nil {
		return err
	}
	in.FormerPodNetwork, err = steps.FindFormerPodNetwork(ctx, b.inv, b.hosts)
	if err != nil {
		return err
	}
	switch {
	case options.restore != nil:
		b.steps, err = steps.Restore(in, options.restore)
	case options.upgrade != nil:
		if err := src.checkInstallable(ctx, b.decisions.Versions.Kubernetes, func(name string) bool {
			return b.skipped[name] || b.runs.Kubelets[name] == b.decisions.Versions.Kubernetes
		}); err != nil {
			return cli.Faults(err)
		}
		o := *options.upgrade
		if o.Runtimes, err = src.runtimeUpgrades(ctx, &in, b.inv.MinorVersion()); err != nil {
			return cli.Faults(err)
		}
		b.steps, err = upgrade.Steps(in, o)
	default:
		b.steps, err = steps.All(in)
	}
	return err
}

// readDecisions returns the stored decisions, or nil if there are none. If the control planes differ because a run
// has skipped a control plane, the newest file counts.
func readDecisions(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (*plan.Decisions, error) {
	var (
		from   host.Host
		newest []byte
	)
	for _, cp := range controlPlanes(inv, hosts) {
		text, err := cp.ReadFile(ctx, kube.DecisionsFile)
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil && from == nil:
			return nil, err
		case err == nil && (from == nil || !bytes.Equal(text, newest) && decidedAt(ctx, cp) > decidedAt(ctx, from)):
			from, newest = cp, text
		}
	}
	if from == nil {
		return nil, nil // there are none
	}
	d, err := plan.DecodeDecisions(newest)
	if err != nil {
		return nil, fmt.Errorf("%s: %s: %w", from.Name(), kube.DecisionsFile, err)
	}
	return d, nil
}

// decidedAt is when a host's decisions were written, in Unix seconds; 0 if that is not known.
func decidedAt(ctx context.Context, h host.Host) int64 {
	out, _ := h.Run(ctx, host.Command{Args: []string{"stat", "-c", "%Y", kube.DecisionsFile}})
	at, _ := strconv.ParseInt(strings.TrimSpace(out.Stdout), 10, 64)
	return at
}
