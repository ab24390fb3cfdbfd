package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// LentServer has the operations that an owner runs, as root, on a server that is lent to a cluster: Join, Limit, Upgrade
// and Leave. The cluster's operator has no SSH access, so the server is its own workstation and its only host.
//
// The server has no inventory file. Its settings take that place: Join stores the cluster's configuration from the
// invitation, together with the owner's choices, and the other operations read those settings.
type LentServer struct {
	CPU, Memory string   // the limits of all pods together; empty keeps the stored limit
	Bundle      string   // the file of the cluster's bundle
	Ignore      []string // IDs of preflight errors that count as warnings
	Yes, DryRun bool
	BreakLock   bool
}

// applyOptions copies the owner's limits and the path of the bundle into the settings.
func (o *LentServer) applyOptions(s *lent.Settings) (err error) {
	if s.Limits, err = s.Limits.With(o.CPU, o.Memory); err != nil {
		return cli.Usage(err)
	}
	if o.Bundle == "" {
		return nil
	}
	if source := s.Config.Inventory.Cluster.Source; source != inventory.SourceBundle {
		return cli.Usage(fmt.Errorf("--bundle: the cluster is not installed from a bundle; its source is %s", source))
	}
	s.Bundle, err = filepath.Abs(o.Bundle)
	return err
}

// server is this machine as a lent node, during one operation of LentServer. Its session has no other host.
type server struct {
	*session
	*LentServer
	host     host.Host      // runs commands on this machine
	settings *lent.Settings // the cluster's configuration and the owner's choices, as stored on this machine
}

// readSettings reads the settings that a join has stored on this server, or returns nil if this server is not lent.
// It fails unless the process runs as root.
func readSettings(ctx context.Context) (*lent.Settings, error) {
	if os.Geteuid() != 0 {
		return nil, cli.Hint(errors.New("this command needs root"), "repeat it with sudo")
	}
	return lent.ReadSettings(ctx, host.NewLocal("this server", nil))
}

// onLentServer calls withServer with the stored settings. It fails on a server that has not begun to join.
func (o *LentServer) onLentServer(ctx context.Context, c Console, work func(context.Context, *server) error) error {
	settings, err := readSettings(ctx)
	if err != nil {
		return err
	}
	if settings == nil {
		return cli.Hint(errors.New("this server is not lent to a cluster"), "run this on a server that has joined with kubeinit node join")
	}
	return o.withServer(ctx, c, settings, work)
}

// withServer opens a session for this machine alone, and calls work. It holds a lock, so that no other kubeinit changes this
// machine meanwhile.
func (o *LentServer) withServer(
	ctx context.Context, c Console, settings *lent.Settings, work func(context.Context, *server) error,
) (err error) {
	if err := o.applyOptions(settings); err != nil {
		return err
	}
	name := settings.Config.Name
	w, err := thisWorkstation()
	if err != nil {
		return err
	}
	// The running kubeinit serves as the agent, so nothing is uploaded.
	h := host.StartAgent(ctx, host.NewLocal(name, host.ClusterAddresses(&settings.Config.Inventory)), []string{w.executable, "agent", "work"})
	defer func() { err = errors.Join(err, h.Close()) }()
	s := &server{LentServer: o, host: h, settings: settings, session: &session{
		console: c, inv: &inventory.Inventory{Cluster: settings.Config.Inventory.Cluster, Hosts: []inventory.Host{*settings.Config.Host()}},
		hosts: map[string]host.Host{name: h}, watch: newStopwatch(), ignored: o.Ignore,
		view: c.NewView(&inventory.Inventory{Hosts: []inventory.Host{{Name: name}}}),
	}}
	defer s.view.Close()
	s.warn = s.view.Warn
	lock, warning, err := phase.Acquire(ctx, h, phase.LockOptions{Cluster: "lent-node", Holder: userAtHost(), Break: o.BreakLock})
	if err != nil {
		return err
	}
	if warning != "" {
		s.warn(warning)
	}
	ctx, release := lock.Hold(ctx)
	defer func() { err = errors.Join(err, release()) }()
	return work(ctx, s)
}

func capacityOf(f *facts.Facts) lent.Resources {
	return lent.Resources{MilliCPU: int64(f.CPUs) * 1000, Memory: f.Memory}
}

// inspect runs the preflight checks of this server, and returns the input of its steps and the source of its packages.
// It writes nothing.
func (s *server) inspect(ctx context.Context, upgrading bool) (in steps.Input, _ *packageSource, err error) {
	c := &s.settings.Config
	// The steps get the whole inventory with the owner's choices, and skip all other hosts. The checks get this server alone.
	whole := c.Inventory
	whole.Hosts = slices.Clone(whole.Hosts)
	whole.Cluster.Bundle = s.settings.Bundle
	if s.settings.KeepContainerd {
		whole.Host(c.Name).Containerd = inventory.ContainerdExisting
	}
	if whole.Cluster.Source == inventory.SourceBundle && s.settings.Bundle == "" {
		return in, nil, cli.Usage(cli.Hint(errors.New("the cluster is installed from a bundle"), "ask its operator for the file, and add --bundle FILE"))
	}
	alone := whole
	alone.Hosts = []inventory.Host{*whole.Host(c.Name)}
	src, err := newPackageSource(&alone, s.hosts)
	if err != nil {
		return in, nil, err
	}
	report, err := preflight.Run(ctx, &alone, s.hosts, preflight.Options{})
	if err != nil {
		return in, nil, err
	}
	findings := append(preflight.Findings(&report, &alone), src.findings(&report)...)
	// Only the errors and warnings about this server concern its owner.
	findings = slices.DeleteFunc(findings, func(f preflight.Finding) bool {
		return !slices.Contains(f.Hosts, c.Name) || f.Severity == preflight.SeverityNote
	})
	if upgrading {
		findings = upgradeFindings(findings)
	}
	if err := s.reportFindings(findings); err != nil {
		return in, nil, err
	}
	gathered := report.Host(c.Name).Facts
	if gathered == nil {
		return in, nil, errors.New("cannot read the facts of this server")
	}
	in = steps.Input{
		Inventory: &whole, Decisions: c.Decisions, Hosts: s.hosts, Skipped: map[string]bool{}, Random: rand.Reader, Warn: s.warn,
		Owner: &steps.Owner{Settings: s.settings, Capacity: capacityOf(gathered)},
	}
	for _, h := range whole.Hosts {
		in.Skipped[h.Name] = h.Name != c.Name
	}
	return in, src, errors.Join(src.fillInput(ctx, &report, &in), s.findPrograms(ctx, &alone, &in))
}

// findPrograms finds the local binaries that the steps install, and adds them to the input of the steps: kubeinit, meshd for
// a member of the mesh, and planet-agent if the cluster is a test bed. alone is an inventory with only this server.
func (s *server) findPrograms(ctx context.Context, alone *inventory.Inventory, in *steps.Input) error {
	w, err := thisWorkstation()
	if err != nil {
		return err
	}
	own, errs := w.findAgents(ctx, alone, s.hosts)
	in.Program = own.forHost
	if len(errs) == 0 && s.settings.Config.Node().InMesh() {
		var meshd programs
		meshd, errs = w.findPrograms(ctx, "meshd", alone, s.hosts)
		in.Owner.Meshd = action.Content(meshd[s.host.Name()])
	}
	return errors.Join(joinByHost(errs), addAgentImages(ctx, alone, s.hosts, in))
}

// execute shows the plan, asks for confirmation, stores the settings and runs the steps. intro, if not empty, is a text that
// the owner reads before the question. began is false if no step was run: after an early error, or with --dry-run.
func (s *server) execute(ctx context.Context, all []phase.Step, intro string) (began bool, err error) {
	e := &phase.Executor{Hosts: s.hosts, Command: s.console.Command, Rollback: "kubeinit node leave"}
	p, err := e.Plan(ctx, all)
	if err != nil {
		return false, err
	}
	if p.Changes() > 0 {
		s.view.Plan(p)
		if intro != "" {
			s.view.Tell("Before you agree", intro)
		}
		err = s.confirmDestructive(ctx, p, func() error {
			return s.console.confirmUnless(s.Yes || s.DryRun, fmt.Sprintf("Make these %d changes on this server?", p.Changes()))
		})
	}
	if err != nil || s.DryRun {
		return false, err
	}
	if err := s.settings.Write(ctx, s.host); err != nil {
		return false, err
	}
	e.Approve(p) // allows the destructive steps that the owner has seen, and no others
	if p.Changes() > 0 {
		e.Events = s.view.Event
	}
	r, err := e.Apply(ctx, all)
	if err != nil && !errors.Is(err, lent.ErrRefused) { // ErrRefused: the cluster has refused the invitation
		s.view.Result(r)
	}
	return true, err
}

// awaitReady waits until the Node is Ready and offers the owner's CPU limit, and then prints the result.
func (s *server) awaitReady(ctx context.Context) error {
	c, limits, api := &s.settings.Config, s.settings.Limits, kube.NodeClient(s.host)
	var version string
	if err := kube.Poll(ctx, kube.ReadyTimeout, func() error {
		out, err := api.Kubectl(ctx, "get", "node", c.Name, "-o",
			`jsonpath={.status.conditions[?(@.type=="Ready")].status} {.status.allocatable.cpu} {.status.nodeInfo.kubeletVersion}`)
		fields := strings.Fields(out) // the Ready condition, the allocatable CPUs, and the kubelet's version
		if err != nil || len(fields) != 3 || fields[0] != "True" {
			return errors.Join(fmt.Errorf("node %s is not Ready", c.Name), err)
		}
		cpus := fields[1]
		version = fields[2]
		// limits.With returns a copy of limits with the given CPU quantity, and keeps the memory limit. The copy equals
		// limits only if the Node offers exactly the CPU limit.
		if offered, err := limits.With(cpus, ""); err != nil || offered != limits {
			return fmt.Errorf("node %s offers %s CPUs, want %dm", c.Name, cpus, limits.MilliCPU)
		}
		return nil
	}); err != nil {
		return cli.Hint(err, "journalctl -u kubelet")
	}
	s.view.Close()
	fmt.Fprintf(s.console.Out, "%s is a Ready node of cluster %s with kubelet %s; its pods are limited to %s\n", c.Name, c.Inventory.Cluster.Name, cli.Plain(version), limits)
	return nil
}

// checkOwner refuses a server whose Kubernetes files are not proven to belong to the cluster in its settings.
func (s *server) checkOwner(ctx context.Context) (ownership.State, error) {
	state, err := ownership.Read(ctx, s.host)
	if err != nil {
		return state, err
	}
	if c := state.Conflict(s.settings.Config.Inventory.Cluster.Name); c != nil {
		return state, cli.Faults(cli.Hint(errors.New(c.Text), "only if that cluster is no longer needed: kubeadm reset -f"))
	}
	return state, nil
}

// checkJoined refuses a server whose join has not finished.
func (s *server) checkJoined(ctx context.Context) error {
	state, err := s.checkOwner(ctx)
	if err == nil && (!state.Has(ownership.KubeletConf) || state.Interrupted != "") {
		err = cli.Hint(errors.New("this server has not finished joining"), "repeat kubeinit node join, or roll it back with kubeinit node leave")
	}
	return err
}
