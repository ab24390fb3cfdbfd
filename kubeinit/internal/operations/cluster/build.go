package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/etcdtune"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/status"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/upgrade"
)

// build is the preparation of one run of plan, apply, upgrade or restore. newBuild fills it in, in three stages:
//
//  1. preflight inspects the hosts, and measures the paths between them.
//  2. decide derives the decisions from those measurements and from the decisions of earlier runs.
//  3. makeSteps turns the inventory and the decisions into steps, which the caller plans and runs.
type build struct {
	*session
	report             preflight.Report // the facts of the hosts, and the measurements between them
	running            plan.Running     // the versions that the cluster runs before this run
	decisions          plan.Decisions
	verdicts           []plan.Verdict // the warnings and refusals of plan.Decide
	steps              []phase.Step
	lent               []lent.Record // the lent nodes and the invitations
	hasStoredDecisions bool          // an earlier run has stored decisions, and this run starts from them
	isUpgrade          bool          // the run is an upgrade to another version
	// removeAgents removes the kubeinit binaries that the preflight checks have uploaded. It is nil before the upload.
	removeAgents func(context.Context) error
}

// buildOptions are the options of newBuild.
type buildOptions struct {
	// redecide recomputes the decisions from the new measurements.
	redecide bool
	// upgrade, if not nil, makes the run upgrade the cluster to the version of the inventory.
	upgrade *upgrade.Options
	// planned is the saved plan, or nil. Its decisions apply unless the cluster has stored decisions.
	planned *plan.File
	// restore, if not nil, makes the run rebuild the first control plane from this backup.
	restore *backup.Backup
}

// newBuild runs the preflight checks, makes the decisions and builds the steps. Findings that prevent the run are
// returned as an error that cli.Faults marks. A failed call removes the agents that it has uploaded. After a successful
// call, the caller can remove them with b.removeAgents.
func newBuild(ctx context.Context, s *session, o buildOptions) (_ *build, err error) {
	b := &build{session: s, isUpgrade: o.upgrade != nil}
	inv, hosts := s.inv, s.hosts
	earlier, err := o.earlierDecisions(ctx, s)
	if err != nil {
		return nil, err
	}
	if earlier != nil && o.restore == nil { // the cluster is installed, so an API server should answer
		if _, err := kube.NewClient(inv, hosts, "").FindPlane(ctx); err != nil && !errors.Is(err, kube.ErrNoCluster) {
			s.warn("no API server is ready, so this may take minutes and fail; kubeinit status names the cause; after a loss of etcd's quorum, use kubeinit restore")
		}
	}
	runs := runningVersions(ctx, inv, hosts)
	runs.Skipped = s.skipped
	if earlier != nil {
		runs.Lent = earlier.Lent
	}
	if v := o.checkVersion(inv, runs, earlier); v != nil {
		return nil, cli.Faults(cli.Hint(errors.New(v.Reason), v.Fix))
	}
	s.watch.lap(phase.Decide)
	defer func() {
		if err != nil && b.removeAgents != nil {
			err = errors.Join(err, b.removeAgents(context.WithoutCancel(ctx)))
		}
	}()
	src, agents, err := b.preflight(ctx)
	if err != nil {
		return nil, err
	}
	if err := b.decide(ctx, src, runs, earlier, o); err != nil {
		return nil, err
	}
	defer s.watch.lap(phase.Decide)
	return b, b.makeSteps(ctx, src, agents, o)
}

// decide sets b.decisions from the preflight report and from the earlier decisions, which are nil for a new cluster.
// It prints the warnings of plan.Decide, and returns the refusals as an error.
func (b *build) decide(ctx context.Context, src *packageSource, runs plan.Running, earlier *plan.Decisions, o buildOptions) (err error) {
	b.hasStoredDecisions = earlier != nil
	if b.hasStoredDecisions {
		b.checkUnlistedNodes(ctx, earlier)
		// A host that has moved to another site gives up its old pod range, but only if that host was reset.
		// A host was reset if it has no installation, and the API lists Nodes but none for that host.
		wasReset := func(name string) bool {
			h := b.report.Host(name)
			notInstalled := h != nil && h.Facts != nil && !h.Facts.Member
			return notInstalled && len(runs.Kubelets) > 0 && runs.Kubelets[name] == ""
		}
		earlier.ForgetMoved(b.inv, wasReset)
	} else if o.planned != nil {
		earlier = &o.planned.Decisions
	}
	seen := observed(&b.report)
	decided := earlier
	if b.isUpgrade {
		decided = nil // the earlier decisions name the old version, so the source must be asked for the new version
	}
	if seen.Offered, err = src.offered(ctx, decided); err != nil {
		return err
	}
	seen.Running = runs
	b.running = runs
	b.decisions, b.verdicts = plan.Decide(b.inv, seen, earlier, plan.Options{Redecide: o.redecide, Upgrade: b.isUpgrade})
	if b.isUpgrade {
		if err := b.checkUpgrade(runs, b.decisions.Versions.Kubernetes); err != nil {
			return err
		}
	}
	var errs []error
	for _, v := range b.verdicts {
		switch v.Level {
		case etcdtune.Refuse:
			errs = append(errs, cli.Hint(errors.New(v.Reason), v.Fix))
		case etcdtune.Warn:
			b.warn(v.Reason + "; " + v.Fix)
		}
	}
	if len(errs) > 0 {
		return cli.Faults(errors.Join(errs...))
	}
	return nil
}

// preflight checks the hosts and the network, and sets b.report. It returns the source of the packages, and the kubeinit
// binary for each host. Its only change on the hosts is the upload of that binary, which b.removeAgents undoes.
// b.removeAgents stays nil if preflight fails before the upload is complete.
func (b *build) preflight(ctx context.Context) (src *packageSource, program programs, err error) {
	inv, hosts := b.inv, b.hosts
	if err := containerd.CheckSyntax(inv.Cluster.Containerd.ExtraTOML); err != nil { // before a host joins the mesh
		return nil, program, cli.Hint(err, "correct cluster.containerd.extraToml in "+b.file)
	}
	if b.isUpgrade {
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
	program, missing := w.findAgents(ctx, inv, hosts)
	if len(missing) > 0 {
		return nil, program, joinByHost(missing)
	}
	if b.removeAgents, err = uploadAgents(ctx, hosts, program); err != nil {
		return nil, program, err
	}
	if b.report, err = observe(ctx, inv, hosts, program, nil); err != nil { // nil: no progress is shown
		return nil, program, err
	}
	b.watch.lap(phase.Matrix)
	findings := append(preflight.Findings(&b.report, inv), src.findings(&b.report)...)
	if b.isUpgrade {
		findings = upgradeFindings(findings)
	}
	return src, program, b.reportFindings(findings)
}

// reportFindings prints the warnings among the findings, and returns the errors.
func (s *session) reportFindings(findings []preflight.Finding) error {
	var errs []error
	for _, f := range s.downgradeErrors(findings) {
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

// earlierDecisions returns the decisions that the cluster was built with, or nil if there are none. A restore takes the
// decisions from the backup.
func (o *buildOptions) earlierDecisions(ctx context.Context, s *session) (*plan.Decisions, error) {
	if o.restore != nil {
		return o.restore.Decisions, nil
	}
	if err := checkNotRestoring(ctx, s); err != nil {
		return nil, err
	}
	return readDecisions(ctx, s.inv, s.hosts)
}

// checkVersion returns a refusal if the inventory's version does not fit the running version, and otherwise nil.
// An upgrade is also refused if the cluster has no stored decisions.
func (o *buildOptions) checkVersion(inv *inventory.Inventory, runs plan.Running, earlier *plan.Decisions) *plan.Verdict {
	if o.upgrade != nil {
		if v := plan.CheckUpgrade(inv, runs, inv.Cluster.Version); v != nil {
			return v
		}
		if earlier != nil {
			return nil
		}
		return &plan.Verdict{
			Reason: "no control plane has " + kube.DecisionsFile + ", so it is not known how the cluster was built",
			Fix:    "set version: in the inventory to the running version; kubeinit apply then writes the file",
		}
	}
	return plan.CheckSameVersion(inv, runs, earlier, o.redecide)
}

// checkUnlistedNodes warns of Nodes that are neither in the inventory nor lent, and sets b.lent. It also removes from earlier
// the hosts that have left both the inventory and the cluster. If the API does not answer, a later step reports that.
func (b *build) checkUnlistedNodes(ctx context.Context, earlier *plan.Decisions) {
	names, err := status.UnlistedNodes(ctx, b.inv, b.hosts)
	if err != nil {
		return
	}
	if len(earlier.Lent) > 0 {
		if b.lent, err = lentNodes(ctx, b.apiClient(), earlier, names); err != nil {
			b.warn(fmt.Sprintf("the configuration of lent nodes is not updated: %v", err))
		}
	}
	for _, name := range names {
		if _, isLent := earlier.Lent[name]; !isLent {
			b.warn(fmt.Sprintf("node %s is not in the inventory; to remove it, add it again and run kubeinit reset -f FILE %s", name, name))
		}
	}
	for name := range earlier.NodeRanges {
		if b.inv.Host(name) == nil && !slices.Contains(names, name) {
			earlier.Forget(name, b.inv)
		}
	}
}

// makeSteps collects the input of the steps, and sets b.steps to the steps of a restore, an upgrade or an installation.
// program has the kubeinit binary for each host.
func (b *build) makeSteps(ctx context.Context, src *packageSource, program programs, options buildOptions) error {
	in := steps.Input{
		Inventory: b.inv, Decisions: b.decisions, Program: program.forHost, Hosts: b.hosts, Skipped: b.skipped,
		Random: rand.Reader, Warn: b.warn, Lent: b.lent,
	}
	if c := b.inv.Cluster.CNI; c.Mode == inventory.CNIManifest {
		var err error
		if in.Manifest, err = ReadText(c.Manifest, maxManifest, "a manifest"); err != nil {
			return err
		}
	}
	if err := src.fillInput(ctx, &b.report, &in); err != nil {
		return err
	}
	b.warnOfOldRuntime(&in)
	if options.upgrade == nil { // an upgrade leaves the test bed as it is
		if err := addAgentImages(ctx, b.inv, b.hosts, &in); err != nil {
			return err
		}
	}
	var err error
	const noFile = "" // only the earlier join of the mesh can found a mesh, and so needs a place for the recovery secret
	if in.Mesh, err = meshConfig(ctx, b.session, noFile); err != nil {
		return err
	}
	in.MeshSecrets, err = b.meshSecretsForSchedule(ctx)
	if err != nil {
		return err
	}
	isNew := !b.hasStoredDecisions && len(b.running.Kubelets) == 0
	if in.EncryptSecrets, err = steps.EncryptsByDefault(ctx, b.inv, b.hosts, isNew); err != nil {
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
		needsNoPackages := func(name string) bool {
			return b.skipped[name] || b.running.Kubelets[name] == b.decisions.Versions.Kubernetes
		}
		if err := src.checkInstallable(ctx, b.decisions.Versions.Kubernetes, needsNoPackages); err != nil {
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

// warnOfOldRuntime warns if the run installs containerd 1. The preflight checks see only a containerd that is installed.
func (b *build) warnOfOldRuntime(in *steps.Input) {
	var nodes []string
	for _, h := range b.inv.Nodes() {
		if in.NoContainerd[h.Name] && in.Containerd[h.Name].Major == 1 {
			nodes = append(nodes, h.Name)
		}
	}
	if len(nodes) > 0 {
		b.warn("the source has only containerd 1 for " + strings.Join(nodes, ", ") +
			", which works, but which upstream no longer supports; kubeinit keeps a containerd 2 that you install first")
	}
}
