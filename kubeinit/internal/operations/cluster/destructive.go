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

// Destructive lists the commands that remove or replace something in a cluster or on a host. Each of them passes guard.
var Destructive = []string{
	"kubeinit apply", "kubeinit etcd defrag", "kubeinit etcd restore", "kubeinit invite revoke", "kubeinit node join", "kubeinit node leave",
	"kubeinit node limit", "kubeinit node upgrade", "kubeinit reset", "kubeinit restore", "kubeinit secrets rotate", "kubeinit tenant remove",
	"kubeinit upgrade",
}

// guard is the last step before a command destroys anything. ask shows the losses and gets the user's consent.
// An answer can take hours, so guard then proves again that the hosts are ours. Finally
// it saves a backup if p destroys etcd's data.
func (s *session) guard(ctx context.Context, p phase.Plan, ask func() error) error {
	if !slices.Contains(Destructive, s.console.Command) {
		return fmt.Errorf("the command %q is not listed as destructive; nothing was changed", s.console.Command)
	}
	if err := ask(); err != nil {
		return err
	}
	if err := refuse(s.conflicts(ctx, s.inv)); err != nil {
		return err
	}
	return s.backupBefore(ctx, p)
}

// confirmLosses warns of each loss, and asks the question at a terminal. Without a terminal the command continues, because
// scripts rely on the commands that needed no --yes in 0.4.0.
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
	if s.owned, err = ownership.Inspect(ctx, s.inv, s.hosts); err != nil {
		return err
	}
	return refuse(s.owned.Conflicts())
}

func refuse(conflicts []*ownership.Conflict) error {
	var errs []error
	for _, c := range conflicts {
		errs = append(errs, c.Err())
	}
	return cli.Faults(errors.Join(errs...))
}

// conflicts is for commands that also work while hosts are down: it compares those hosts of inv that answer.
func (s *session) conflicts(ctx context.Context, inv *inventory.Inventory) []*ownership.Conflict {
	ctx, cancel := context.WithTimeout(ctx, reachWait)
	defer cancel()
	c, _ := ownership.Inspect(ctx, inv, s.hosts) // the command itself reports a host that it needs and cannot reach
	return c.Conflicts()
}

// skipForeignPlanes keeps a read-only command from taking data or credentials from another cluster. If
// no control plane is proven to be ours it only warns, so that a lost journal does not prevent a backup.
func (s *session) skipForeignPlanes(ctx context.Context) {
	only := *s.inv
	only.Hosts = slices.DeleteFunc(slices.Clone(only.Hosts), func(h inventory.Host) bool { return !h.Is(inventory.ControlPlane) })
	conflicts := s.conflicts(ctx, &only)
	for _, c := range conflicts {
		if len(conflicts) == len(only.Hosts) {
			s.warn(c.Text)
			continue
		}
		s.warn(c.Text + "; it is skipped")
		s.inv = without(s.inv, []string{c.Host})
	}
}

// ownershipFindings are the hosts that kubeinit installed for another cluster. Package preflight
// reports files that kubeinit did not install, and hosts that cannot be read.
func ownershipFindings(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, r *preflight.Report) (findings []preflight.Finding) {
	c, _ := ownership.Inspect(ctx, inv, hosts)
	for _, x := range c.Conflicts() {
		if h := r.Host(x.Host); h != nil && h.Facts != nil && (h.Facts.Member || len(h.Facts.Leftovers) == 0) {
			findings = append(findings, preflight.Finding{ID: "leftovers", Severity: preflight.SeverityError, Hosts: []string{x.Host}, Text: x.Text, Fix: x.Fix})
		}
	}
	return findings
}

// checkConsent refuses a plan with destructive steps that neither the command nor a flag asks for.
// Only the restore commands have steps of phase.Restore, and those are their purpose.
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
	data := s.owned.DataHosts()
	if s.consent.NoBackup || !slices.ContainsFunc(p.Destructive(), func(step phase.PlanStep) bool { return slices.Contains(data, step.Host) }) {
		return nil
	}
	file, err := s.backupFirst(ctx)
	if err == nil && file == "" {
		err = fmt.Errorf("cannot back up the etcd data of %s: no control plane of the inventory has a database", strings.Join(data, ", "))
	}
	if err != nil {
		return cli.Hint(fmt.Errorf("%w; nothing was changed", err), "fix that; or add --no-backup to go on without a backup")
	}
	return nil
}
