package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// Destructive lists the commands that remove or replace something in a cluster or on a host. Each of these commands calls
// session.confirmDestructive, which refuses any command that is not listed.
var Destructive = []string{
	"kubeinit apply", "kubeinit etcd defrag", "kubeinit etcd restore", "kubeinit invite revoke", "kubeinit node join", "kubeinit node leave",
	"kubeinit node limit", "kubeinit node upgrade", "kubeinit reset", "kubeinit restore", "kubeinit secrets rotate", "kubeinit tenant remove",
	"kubeinit upgrade",
}

// confirmDestructive is the last step before a command destroys anything. ask shows the losses and gets the user's consent.
// The answer can take hours, so confirmDestructive then checks again that the hosts belong to this cluster. Finally it
// saves a backup if p destroys etcd's data. An operation that has no steps passes an empty plan.
func (s *session) confirmDestructive(ctx context.Context, p phase.Plan, ask func() error) error {
	if !slices.Contains(Destructive, s.console.Command) {
		return fmt.Errorf("the command %q is not listed as destructive; nothing was changed", s.console.Command)
	}
	if err := ask(); err != nil {
		return err
	}
	if err := conflictsError(s.conflicts(ctx, s.inv)); err != nil {
		return err
	}
	return s.backupBefore(ctx, p)
}

// confirmLosses warns of each loss, and asks the question at a terminal. Without a terminal the command continues, because
// scripts rely on the commands that needed no --yes in release 0.4.0. yes is the value of that flag.
func (s *session) confirmLosses(yes bool, question string, losses ...string) error {
	for _, loss := range losses {
		s.warn("will be lost: " + loss)
	}
	return s.console.confirmUnless(yes || !s.console.Terminal, question)
}

// Consent lists the losses that the user accepts beyond the losses that the operation implies.
type Consent struct {
	Reset    []string // hosts on which kubeadm reset may run
	NoBackup bool     // do not save a backup before a destructive step
}

// checkOwnership refuses to work with hosts that are not proven to belong to this cluster. It
// runs before anything is written to a host, and no flag overrides it.
func (s *session) checkOwnership(ctx context.Context) (err error) {
	if s.ownership, err = ownership.Inspect(ctx, s.inv, s.hosts); err != nil {
		return err
	}
	return conflictsError(s.ownership.Conflicts())
}

// conflictsError joins the errors of the conflicts. It returns nil if there is no conflict.
func conflictsError(conflicts []*ownership.Conflict) error {
	var errs []error
	for _, c := range conflicts {
		errs = append(errs, c.Err())
	}
	return cli.Faults(errors.Join(errs...))
}

// conflicts returns the hosts of inv that are not proven to belong to this cluster. Unlike checkOwnership, it ignores the
// hosts that do not answer, so it suits the commands that also work while hosts are down.
func (s *session) conflicts(ctx context.Context, inv *inventory.Inventory) []*ownership.Conflict {
	ctx, cancel := context.WithTimeout(ctx, reachWait)
	defer cancel()
	c, _ := ownership.Inspect(ctx, inv, s.hosts) // the command itself reports a host that it needs and cannot reach
	return c.Conflicts()
}

// skipForeignPlanes removes the control planes of other clusters from s.inv, so that a read-only command takes no data or
// credentials from them. If no control plane is proven to belong to this cluster, skipForeignPlanes only warns.
// A lost journal therefore does not prevent a backup.
func (s *session) skipForeignPlanes(ctx context.Context) {
	planes := *s.inv
	planes.Hosts = slices.DeleteFunc(slices.Clone(planes.Hosts), func(h inventory.Host) bool { return !h.Is(inventory.ControlPlane) })
	conflicts := s.conflicts(ctx, &planes)
	allConflict := len(conflicts) == len(planes.Hosts)
	for _, c := range conflicts {
		if allConflict {
			s.warn(c.Text)
			continue
		}
		s.warn(c.Text + "; it is skipped")
		s.inv = withoutHosts(s.inv, []string{c.Host})
	}
}

// ownershipFindings returns a finding for each host that kubeinit installed for another cluster. Package preflight
// itself reports files that kubeinit did not install, and hosts that cannot be read.
func ownershipFindings(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, r *preflight.Report) (findings []preflight.Finding) {
	c, _ := ownership.Inspect(ctx, inv, hosts) // package preflight reports the hosts that fail
	for _, x := range c.Conflicts() {
		h := r.Host(x.Host)
		if h == nil || h.Facts == nil {
			continue
		}
		reportedByPreflight := !h.Facts.Member && len(h.Facts.Leftovers) > 0
		if !reportedByPreflight {
			findings = append(findings, preflight.Finding{
				ID: "leftovers", Severity: preflight.SeverityError, Hosts: []string{x.Host}, Text: x.Text, Fix: x.Fix,
			})
		}
	}
	return findings
}

// checkConsent refuses a plan with destructive steps that neither the command nor a flag asks for.
// Steps of phase.Restore need no flag: only the restore commands have such steps, and replacing the data is their purpose.
func (s *session) checkConsent(p phase.Plan) error {
	var hosts []string
	for _, step := range p.Destructive() {
		if step.Phase != phase.Restore && !slices.Contains(s.consent.Reset, step.Host) {
			hosts = append(hosts, step.Host)
		}
	}
	if len(hosts) == 0 {
		return nil
	}
	s.view.Plan(p)
	return cli.Usage(cli.Hint(fmt.Errorf("the plan destroys data on %s, which --yes does not cover; nothing was changed", strings.Join(hosts, ", ")),
		"to accept the loss, repeat the command with --allow-reset "+strings.Join(slices.Concat(s.consent.Reset, hosts), ",")))
}

// backupBefore saves a backup if the plan destroys something on a control plane that holds data.
func (s *session) backupBefore(ctx context.Context, p phase.Plan) error {
	data := s.ownership.DataHosts()
	destroysData := slices.ContainsFunc(p.Destructive(), func(step phase.PlanStep) bool { return slices.Contains(data, step.Host) })
	if s.consent.NoBackup || !destroysData {
		return nil
	}
	file, err := s.saveAutomaticBackup(ctx)
	if err == nil && file == "" {
		err = fmt.Errorf("cannot back up the etcd data of %s: no control plane of the inventory has a database", strings.Join(data, ", "))
	}
	if err != nil {
		return cli.Hint(fmt.Errorf("%w; nothing was changed", err), "fix that; or add --no-backup to go on without a backup")
	}
	return nil
}
