package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
)

// restoring are the options of restore and etcd restore.
type restoring struct {
	applying
	from string
	dead []string
}

func newEtcdRestore() *cobra.Command {
	var r restoring
	cmd := &cobra.Command{
		Use:   "restore -f FILE --from SNAPSHOT [--dead HOST,...]",
		Short: "Restore etcd from a snapshot, also after quorum loss",
		Long: `Restore loads a snapshot into every remaining control plane and forms a new etcd cluster from them. API changes
made after the snapshot are lost; the old data directory is kept on each host. It shows the plan, asks for
confirmation, and resumes if it was interrupted.

After quorum loss the remaining members still have their data, and snapshot can read it:

  kubeinit etcd snapshot -f cluster.yaml --out now.db
  kubeinit etcd restore -f cluster.yaml --from now.db --dead master02,master03

Control planes named by --dead leave the cluster. If two of them start again with their old data, they revive the
old etcd cluster. Reinstall them, or start them one at a time, each followed by kubeinit reset HOST with the others
left out of the inventory; apply then joins them again.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return r.run(cmd) },
	}
	r.addFlags(cmd, "`SNAPSHOT` written by kubeinit etcd snapshot or etcdctl snapshot save")
	r.addNoBackup(cmd)
	return cmd
}

// addFlags adds the flags that both restore commands have. from describes --from.
func (r *restoring) addFlags(cmd *cobra.Command, from string) {
	flags := cmd.Flags()
	addInventory(cmd, &r.file)
	flags.StringVar(&r.from, "from", "", from)
	flags.StringSliceVar(&r.dead, "dead", nil, "control planes (`HOST`,...) that are unreachable and will not come back with their data")
	flags.BoolVar(&r.yes, "yes", false, "do not ask for confirmation")
	flags.BoolVar(&r.asJSON, "json", false, "print JSON lines")
	flags.BoolVar(&r.breakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	if err := cmd.MarkFlagRequired("from"); err != nil {
		panic(err) // the flag is there
	}
}

// checkDead refuses a --dead that does not fit the inventory.
func (r *restoring) checkDead(inv *inventory.Inventory) error {
	if err := areControlPlanes(inv, r.dead, r.file); err != nil {
		return err
	}
	if len(without(inv, r.dead).With(inventory.ControlPlane)) == 0 {
		return cli.Usage(cli.Hint(errors.New("--dead names all control planes: none is left to restore the snapshot on"),
			"replace them in the inventory by new machines, then kubeinit restore --from BACKUP without --dead"))
	}
	return nil
}

func (r *restoring) run(cmd *cobra.Command) error {
	var snapshot action.Content
	o := r.opening()
	o.check = func(inv *inventory.Inventory) (err error) {
		if err := r.checkDead(inv); err != nil {
			return err
		}
		if snapshot, err = etcd.CheckSnapshot(func() (io.ReadCloser, error) { return os.Open(r.from) }); err != nil {
			return fmt.Errorf("%s: %w", r.from, err)
		}
		return nil
	}
	o.reach = r.reached
	return o.use(cmd, func(ctx context.Context, s *session) error {
		return r.replaceData(ctx, cmd, s, etcd.Restore{Snapshot: snapshot})
	})
}

// replaceData restores on the control planes that are left. data has the snapshot and its keys.
func (r *restoring) replaceData(ctx context.Context, cmd *cobra.Command, s *session, data etcd.Restore) error {
	data.Inventory, data.Hosts, data.Dead = s.inv, s.hosts, r.dead
	all, err := data.Steps(ctx)
	if err != nil {
		return err
	}
	result, began, err := s.change(ctx, &phase.Executor{Hosts: s.hosts, Command: "the same " + cmd.CommandPath()}, all, func(p phase.Plan) error {
		return r.agree(cmd, s, p, "the same command with --yes")
	})
	if began {
		s.view.Result(result)
	}
	if err != nil {
		return err
	}
	next := "Nodes and labels that are newer than the snapshot come back with: kubeinit apply -f " + r.file
	if len(r.dead) > 0 {
		next += "\nWith its old data start " + strings.Join(r.dead, " and ") + " one at a time, with kubeinit reset HOST after each: two together would revive the old etcd cluster"
	}
	s.view.Tell("What is left to do:", next)
	return nil
}

// reachWait is how long a host may take to say that it is there.
const reachWait = 20 * time.Second

// reached leaves the hosts that answer. Control planes have to, unless they are dead, and
// then they must not: who cannot be asked may be part of an etcd that works.
func (r *restoring) reached(ctx context.Context, s *session) error {
	ctx, cancel := context.WithTimeout(ctx, reachWait)
	defer cancel()
	away := s.answers(ctx)
	var errs []error
	for _, h := range s.inv.Hosts {
		dead := slices.Contains(r.dead, h.Name)
		problem := away[h.Name]
		if problem == nil {
			if dead {
				errs = append(errs, cli.Hint(fmt.Errorf("%s is reachable, but --dead names it", h.Name), "leave it out of --dead, so that it is restored too"))
			}
			continue
		}
		delete(s.hosts, h.Name)
		switch {
		case dead:
		case h.Is(inventory.ControlPlane):
			errs = append(errs, cli.Hint(fmt.Errorf("%s does not answer, and may still run the old etcd: %w", h.Name, problem),
				"make it reachable; or switch it off for good, and add --dead "+h.Name+" or replace it in the inventory"))
		default:
			s.warn(fmt.Sprintf("%s does not answer, and is left as it is: %v", h.Name, problem))
		}
	}
	return errors.Join(errs...)
}
