package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// Reset removes hosts from a cluster and rolls back their journals. There are three cases:
//
//   - If an etcd member stays, the cluster survives. The hosts are drained, and their Nodes and etcd members are removed.
//   - If no etcd member stays, the cluster ends. The hosts are rolled back without the API.
//   - With Dead, the hosts are lost. Only their Nodes and etcd members are removed.
//
// In each case, the hosts then lose their membership in the mesh.
type Reset struct {
	Options
	Hosts    []string // none means the whole cluster
	Dead     bool     // do not contact the hosts; only remove their Nodes and etcd members
	NoDrain  bool
	KeepLent bool // the lent nodes stay in the mesh although no control plane is left
	DryRun   bool // only show what would be lost
}

// Run shows what will be lost, resets the hosts, and revokes their membership in the mesh.
func (r *Reset) Run(ctx context.Context, c Console) error {
	o := r.sessionConfig()
	o.check = func(inv *inventory.Inventory) error { return r.check(inv, c.Terminal) }
	o.locked = !r.DryRun
	dropNamedHosts := func(s *session) {
		for _, name := range r.Hosts {
			delete(s.hosts, name)
		}
	}
	o.selectHosts = func(ctx context.Context, s *session) error {
		if r.Dead {
			dropNamedHosts(s)
		}
		// The reset of a control plane needs all control planes, because only all of them together show where etcd's data is.
		resetsPlane := slices.ContainsFunc(r.Hosts, func(name string) bool { return s.inv.Host(name).Is(inventory.ControlPlane) })
		return s.requireHosts(ctx, func(h *inventory.Host) bool {
			isReset := len(r.Hosts) == 0 || slices.Contains(r.Hosts, h.Name)
			return isReset || (resetsPlane && h.Is(inventory.ControlPlane))
		})
	}
	return o.withSession(ctx, c, func(ctx context.Context, s *session) error {
		remaining := withoutHosts(s.inv, r.Hosts)
		var err error
		if r.Dead {
			err = r.removeDead(ctx, s)
		} else {
			err = r.reset(ctx, s, r.Hosts, !r.NoDrain)
		}
		if err != nil || r.DryRun {
			return err
		}
		if err := mesh.RevokeHosts(ctx, s.inv, s.hosts, slices.Concat(resetOrder(s.inv, r.Hosts)...)); err != nil {
			s.warn(fmt.Sprintf("%v; repeat the command to free the name and the address in the mesh", err))
		}
		if len(r.Hosts) > 0 { // the remaining hosts may have lost an issuer of the mesh
			dropNamedHosts(s)
			for _, p := range mesh.Inspect(ctx, remaining, s.hosts).IssuerProblems() {
				s.warn(p.Text + "; " + p.Fix)
			}
		}
		return nil
	})
}

// removeDead removes the Nodes and the etcd members of hosts that are lost.
func (r *Reset) removeDead(ctx context.Context, s *session) error {
	names := strings.Join(r.Hosts, ", ")
	losses := append([]string{"the Node, the pods and any etcd member of " + names}, s.lossesOfHosts(ctx, r.Hosts)...)
	if err := s.confirmDestructive(ctx, phase.Plan{}, func() error {
		if err := s.confirmLosses(r.Yes, "Remove "+names+" from the cluster?", losses...); err != nil {
			return err
		}
		return etcd.CheckDead(ctx, s.apiClient(), r.Hosts) // a host may start while the question waits
	}); err != nil {
		return err
	}
	return etcd.RemoveDead(ctx, s.inv, s.hosts, r.Hosts)
}

// lossesOfHosts returns the losses that no journal lists: the keys of the mesh, and the pods that no controller creates again.
func (s *session) lossesOfHosts(ctx context.Context, names []string) []string {
	if len(names) == 0 {
		return nil
	}
	losses := mesh.Inspect(ctx, s.inv, s.hosts).Losses(names)
	plane, err := s.apiClient().FindPlane(ctx)
	if err != nil {
		return losses // without the API the pods cannot be listed; the caller says that all pods of the hosts are lost
	}
	// Each line has NAMESPACE/NAME of a pod, followed by "true" if a controller owns the pod.
	const form = `jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name} {.metadata.ownerReferences[*].controller}{"\n"}{end}`
	for _, name := range names {
		out, err := plane.Run(ctx, kube.Kubectl("get", "pods", "--all-namespaces", "--field-selector", "spec.nodeName="+name, "-o", form))
		if err != nil {
			s.warn(fmt.Sprintf("the pods of %s are unknown: %v", name, err))
			continue
		}
		for line := range strings.Lines(out.Stdout) {
			if fields := strings.Fields(line); len(fields) > 0 && !slices.Contains(fields, "true") {
				losses = append(losses, fmt.Sprintf("the pod %s on %s, which has no controller", fields[0], name))
			}
		}
	}
	return losses
}

// check validates the options against the inventory. Without a terminal, a reset of the whole cluster needs --yes.
func (r *Reset) check(inv *inventory.Inventory, terminal bool) error {
	for _, name := range r.Hosts {
		if inv.Host(name) == nil {
			return cli.Usage(cli.Hint(fmt.Errorf("%s is not in %s", name, r.File), "if it is a lent node: kubeinit invite revoke "+name+" -f "+r.File))
		}
	}
	if r.Dead && len(r.Hosts) == 0 {
		return cli.Usage(errors.New("--dead needs the names of the hosts"))
	}
	if r.Dead && r.DryRun {
		return cli.Usage(errors.New("--dry-run reads the journals of the hosts, which --dead does not contact"))
	}
	if !r.Yes && !terminal && !r.DryRun && len(r.Hosts) == 0 {
		return cli.Usage(cli.Hint(errors.New("this destroys the whole cluster"), "kubeinit reset -f "+r.File+" --yes"))
	}
	return nil
}

// reset shows the losses on the named hosts and resets these hosts. No names means all hosts.
func (r *Reset) reset(ctx context.Context, s *session, names []string, drain bool) error {
	// A gateway may serve several clusters. Foreign keeps the journal entries of the other clusters in place.
	e := &phase.Executor{Hosts: s.hosts, Events: s.view.Event, Warn: s.warn, Parallel: r.Parallel, Foreign: mesh.OfOtherClusters(s.inv.Cluster.Name)}
	leaving := slices.Concat(resetOrder(s.inv, names)...)
	for _, name := range leaving {
		// If kubeadm has run on a host that the inventory lists only as a gateway, the rollback would remove that host
		// from another cluster. CheckGateway refuses that.
		if h := s.inv.Host(name); !h.IsNode() && !h.Is(inventory.LoadBalancer) {
			if err := ownership.CheckGateway(ctx, s.hosts[name]); err != nil {
				return err
			}
		}
	}
	p, err := e.PlanUndo(ctx, steps.ResetSteps(s.inv, s.hosts), leaving)
	if err != nil {
		return err
	}
	s.view.Destructive(p)
	hasData := len(s.ownership.DataHosts()) > 0
	survives, err := s.clusterSurvives(ctx, leaving)
	if err != nil {
		return err
	}
	destroysCluster := hasData && !survives
	list := strings.Join(leaving, ", ")
	losses := append([]string{"the installation on " + list + ", with all pods and emptyDir volumes there"}, s.lossesOfHosts(ctx, names)...)
	if destroysCluster {
		losses = append(losses, "the whole cluster, because no other control plane has its etcd data")
	}
	ask := func() error { return s.confirmLosses(r.Yes || r.DryRun, "Reset "+list+"?", losses...) }
	if r.DryRun {
		return ask()
	}
	if !r.Yes && !s.console.Terminal {
		if err := ask(); err != nil { // without a terminal, this only names the losses
			return err
		}
		loss := "this deletes the local data of the pods on " + list
		if destroysCluster {
			loss = "this destroys the whole cluster: no other control plane has its etcd data"
		}
		return cli.Usage(cli.Hint(errors.New(loss+"; nothing was changed"), "kubeinit reset -f "+r.File+" "+strings.Join(names, " ")+" --yes"))
	}
	if err := s.confirmDestructive(ctx, p, ask); err != nil {
		return err
	}
	if !survives {
		if !r.KeepLent {
			s.revokeLentMembers(ctx)
		}
		// No API is left, so the steps get no hosts through which to remove Nodes and etcd members.
		return rollBackHosts(ctx, e, steps.ResetSteps(s.inv, nil), resetOrder(s.inv, names))
	}
	if drain {
		if err := steps.Drain(ctx, withoutHosts(s.inv, names), s.hosts, leaving, s.warn); err != nil {
			return err
		}
	}
	return rollBackHosts(ctx, e, steps.ResetSteps(s.inv, s.hosts), resetOrder(s.inv, names))
}

// clusterSurvives reports whether an etcd member stays when the hosts leave. If a host with etcd data leaves, etcd itself must
// confirm that a staying host is a member. Data on that host's disk is no proof: the data may belong to a removed member, or
// predate a restore.
func (s *session) clusterSurvives(ctx context.Context, leaving []string) (bool, error) {
	data := s.ownership.DataHosts()
	staying := slices.DeleteFunc(slices.Clone(data), func(name string) bool { return slices.Contains(leaving, name) })
	if len(staying) == len(data) { // no host with etcd data leaves
		return len(data) > 0, nil
	}
	api := s.apiClient()
	for _, name := range staying {
		isMember, err := etcd.IsMember(ctx, api, name)
		if err != nil {
			return false, cli.Hint(fmt.Errorf("cannot tell whether %s has the cluster's data: %w; nothing was changed", name, err),
				"after a loss of quorum: kubeinit backup, then restore --dead; to give the cluster up: kubeinit reset -f "+s.file+" --yes")
		}
		if isMember {
			return true, nil
		}
	}
	return false, nil
}

// rollBackHosts undoes the changes in the journals of the hosts, one group after another, and removes those journals.
func rollBackHosts(ctx context.Context, e *phase.Executor, all []phase.Step, groups [][]string) error {
	for _, group := range groups {
		if _, err := e.Undo(ctx, all, group); err != nil {
			return err
		}
		for _, name := range group {
			if err := removeJournal(ctx, e.Hosts[name]); err != nil {
				return err
			}
		}
	}
	return nil
}

// resetOrder returns the named hosts in the groups in which they are reset; no names means all hosts. All workers come first,
// then each control plane alone, and then the load balancers and gateways. The oldest control plane goes last among the
// control planes, so that the others can leave etcd.
func resetOrder(inv *inventory.Inventory, names []string) (out [][]string) {
	var workers, controlPlanes, others []string
	for _, h := range inv.Hosts {
		switch {
		case len(names) > 0 && !slices.Contains(names, h.Name): // the host is not reset
		case h.Is(inventory.ControlPlane):
			controlPlanes = append(controlPlanes, h.Name)
		case h.IsNode():
			workers = append(workers, h.Name)
		default:
			others = append(others, h.Name)
		}
	}
	if len(workers) > 0 {
		out = append(out, workers)
	}
	for _, name := range slices.Backward(controlPlanes) {
		out = append(out, []string{name})
	}
	if len(others) > 0 {
		out = append(out, others)
	}
	return out
}

// removeJournal removes the journal of a host and the directory host.UnitDir, unless other clusters still have entries in
// the journal.
func removeJournal(ctx context.Context, h host.Host) error {
	log, err := journal.Open(ctx, h)
	if err != nil {
		return err
	}
	const force = false
	if err := log.End(ctx, force); errors.Is(err, journal.ErrNotUndone) {
		return nil // the remaining entries belong to other clusters
	} else if err != nil {
		return err
	}
	if err := journal.CheckUnmounted(ctx, h, host.UnitDir); err != nil {
		return err
	}
	_, err = h.Run(ctx, host.Command{Args: []string{"rm", "-rf", host.UnitDir}})
	return err
}
