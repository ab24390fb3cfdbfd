package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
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

// confirmLosses warns of each loss, and asks the question unless yes, the value of --yes, is set. Without a terminal the
// command continues unasked: the manual lets scripts run the commands that call confirmLosses without --yes.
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

// checkConsent refuses a plan that has a destructive step on a host which --allow-reset does not name. --yes is not enough.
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

// backupBefore saves a backup if the plan destroys something on a host with etcd data, unless the user gave --no-backup.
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
