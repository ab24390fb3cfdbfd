package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Restore brings a cluster back to an earlier state. FromSnapshot takes an etcd snapshot, which has only the API's data, and
// so needs an installed control plane. FromBackup takes a backup, which also has the keys and the decisions, and so can
// rebuild the cluster on new machines.
type Restore struct {
	Options
	From string   // the file of the snapshot or backup
	Dead []string // control planes that will not come back with their data
}

// FromSnapshot replaces the etcd data of the remaining control planes.
func (r *Restore) FromSnapshot(ctx context.Context, c Console) error {
	var (
		snapshot action.Content
		contents etcd.Contents
	)
	o := r.sessionConfig()
	o.check = func(inv *inventory.Inventory) (err error) {
		if err := r.checkDead(inv); err != nil {
			return err
		}
		if snapshot, err = etcd.CheckSnapshot(func() (io.ReadCloser, error) { return os.Open(r.From) }); err == nil {
			contents, err = etcd.FileContents(r.From)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", r.From, err)
		}
		return nil
	}
	o.selectHosts = r.selectHosts
	return o.withSession(ctx, c, func(ctx context.Context, s *session) error {
		if err := s.checkAddresses(ctx); err != nil {
			return err
		}
		if err := r.checkSnapshotCA(ctx, s, contents); err != nil {
			return err
		}
		const inPlace = true // a snapshot alone cannot rebuild a control plane
		if err := r.compareWithPresent(ctx, s, contents, inPlace); err != nil {
			return err
		}
		return r.replaceData(ctx, s, etcd.Restore{Snapshot: snapshot})
	})
}

// checkDead refuses a --dead that does not fit the inventory.
func (r *Restore) checkDead(inv *inventory.Inventory) error {
	if err := checkControlPlaneNames(inv, r.Dead, r.File); err != nil {
		return err
	}
	if len(withoutHosts(inv, r.Dead).With(inventory.ControlPlane)) == 0 {
		return cli.Usage(cli.Hint(errors.New("--dead names all control planes: none is left to restore the snapshot on"),
			"replace them in the inventory by new machines, then kubeinit restore --from BACKUP without --dead"))
	}
	return nil
}

// replaceData restores a snapshot on the control planes that --dead does not name, after confirmation. The caller sets
// data.Snapshot and, if the encryption keys of the Secrets are known, data.Keys.
func (r *Restore) replaceData(ctx context.Context, s *session, data etcd.Restore) error {
	data.Inventory, data.Hosts, data.Dead = s.inv, s.hosts, r.Dead
	all, err := data.Steps(ctx)
	if err != nil {
		return err
	}
	e := &phase.Executor{Hosts: s.hosts, Command: "the same " + s.console.Command}
	result, began, err := s.planAndApply(ctx, e, all, func(p phase.Plan) error {
		return r.confirmPlan(s, p, "the same command with --yes")
	})
	if began {
		s.view.Result(result)
	}
	if err != nil {
		return err
	}
	next := "Nodes and labels that are newer than the snapshot come back with: kubeinit apply -f " + r.File
	if len(r.Dead) > 0 {
		next += "\nWith its old data start " + strings.Join(r.Dead, " and ") + " one at a time, " +
			"with kubeinit reset -f FILE HOST after each: two together would revive the old etcd cluster"
	}
	s.view.Tell("What is left to do:", next)
	return nil
}

// reachWait bounds the test of whether a host is reachable.
const reachWait = 20 * time.Second

// selectHosts drops the unreachable hosts from the session. A control plane must be reachable unless --dead names it, because
// it may still run the old etcd. A control plane that --dead names must not be reachable.
func (r *Restore) selectHosts(ctx context.Context, s *session) error {
	ctx, cancel := context.WithTimeout(ctx, reachWait)
	defer cancel()
	unreachable := s.probeHosts(ctx)
	var errs []error
	for _, h := range s.inv.Hosts {
		dead := slices.Contains(r.Dead, h.Name)
		problem := unreachable[h.Name]
		if problem == nil {
			if dead {
				errs = append(errs, cli.Hint(fmt.Errorf("%s is reachable, but --dead names it", h.Name), "leave it out of --dead, so that it is restored too"))
			}
			continue
		}
		delete(s.hosts, h.Name)
		switch {
		case dead: // unreachable, as the user has declared
		case h.Is(inventory.ControlPlane):
			errs = append(errs, cli.Hint(fmt.Errorf("%s does not answer, and may still run the old etcd: %w", h.Name, problem),
				"make it reachable; or switch it off for good, and add --dead "+h.Name+" or replace it in the inventory"))
		default:
			s.warn(fmt.Sprintf("%s does not answer, and is left as it is: %v", h.Name, problem))
		}
	}
	return errors.Join(errs...)
}
