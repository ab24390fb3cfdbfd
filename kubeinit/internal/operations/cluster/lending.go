package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/status"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// The cluster knows a lent node in up to three places. The decisions reserve its name and pod range. A record in the
// Kubernetes API describes its invitation and state. If the node is a member, the mesh knows the node too.

// lentNodes returns the records of the invitations and lent nodes. It also removes from d the reservations that have neither
// a Node nor a record: an owner who leaves the cluster cannot write the decisions, so the reservation stays behind.
// nodes must have the names of all lent Nodes, and may have those of other Nodes.
func lentNodes(ctx context.Context, api *kube.Client, d *plan.Decisions, nodes []string) ([]lent.Record, error) {
	records, err := lent.List(ctx, api, time.Now())
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(d.Lent, func(name string, _ plan.LentNode) bool {
		hasRecord := slices.ContainsFunc(records, func(r lent.Record) bool { return r.Config.Name == name })
		return !hasRecord && !slices.Contains(nodes, name)
	})
	return records, nil
}

// lending is the state of a cluster's lent nodes, for the commands that change it.
type lending struct {
	*session
	api       *kube.Client
	decisions *plan.Decisions
	records   []lent.Record
}

// openLending reads the decisions and the records of the lent nodes. It fails unless every node of the inventory has its
// pod range, because the inventory's nodes get their ranges before any new lent node.
func openLending(ctx context.Context, s *session) (l *lending, err error) {
	l = &lending{session: s, api: s.apiClient()}
	if l.decisions, err = readDecisions(ctx, s.inv, s.hosts); err != nil {
		return nil, err
	}
	lacksPodRange := func(h *inventory.Host) bool { return !l.decisions.NodeRanges[h.Name].IsValid() }
	if l.decisions == nil || slices.ContainsFunc(s.inv.Nodes(), lacksPodRange) {
		return nil, cli.Hint(errors.New("the inventory has nodes that are not installed yet"), "kubeinit apply -f "+s.file)
	}
	nodes, err := status.UnlistedNodes(ctx, s.inv, s.hosts)
	if err != nil {
		return nil, err
	}
	l.records, err = lentNodes(ctx, l.api, l.decisions, nodes)
	return l, err
}

// store writes the decisions to the control planes, and updates the routes on the gateways of a site.
func (l *lending) store(ctx context.Context, site string) error {
	all, err := steps.Reservation(l.inv, l.hosts, *l.decisions, site)
	if err == nil {
		_, err = (&phase.Executor{Hosts: l.hosts}).Apply(ctx, all)
	}
	return err
}

// release removes a lent node from the mesh, the API and the decisions.
func (l *lending) release(ctx context.Context, name string) error {
	n := l.decisions.Lent[name]
	if err := l.revokeMember(ctx, name, n); err != nil {
		return err
	}
	if err := lent.Delete(ctx, l.api, name); err != nil {
		return err
	}
	delete(l.decisions.Lent, name)
	return l.store(ctx, n.Site)
}

// revokeLentMembers removes all lent nodes from the mesh before the cluster is destroyed, because the mesh may outlive the
// cluster. It does not need the Kubernetes API, and a failure is only a warning.
func (s *session) revokeLentMembers(ctx context.Context) {
	d, err := readDecisions(ctx, s.inv, s.hosts)
	if err != nil || d == nil {
		return // damaged decisions must not prevent a reset
	}
	for _, name := range slices.Sorted(maps.Keys(d.Lent)) {
		s.warn(fmt.Sprintf("the lent server %s is not reset; unless it has left since the last apply, its owner runs: kubeinit node leave --offline", name))
		if err := s.revokeMember(ctx, name, d.Lent[name]); err != nil {
			s.warn(fmt.Sprintf("%s is still in the mesh: %v; on an issuer: meshd remove %s", name, err, name))
		}
	}
}

// revokeMember removes a lent node from the mesh. It does nothing for a node behind a site's gateway.
func (s *session) revokeMember(ctx context.Context, name string, n plan.LentNode) error {
	if !n.InMesh() {
		return nil
	}
	issuers, err := mesh.FindIssuers(ctx, s.inv, s.hosts)
	if err != nil {
		return err
	}
	return issuers.Revoke(ctx, name, n.Pods)
}

// revoke asks for confirmation, drains the named node if it has joined, invalidates its invitation, and frees its name and
// pod range. yes skips the question.
func (l *lending) revoke(ctx context.Context, name string, yes bool) error {
	at := slices.IndexFunc(l.records, func(r lent.Record) bool { return r.Config.Name == name })
	if at < 0 {
		return cli.Hint(fmt.Errorf("there is no invitation for %s", name), "kubeinit invite list -f "+l.file)
	}
	r, w := l.records[at], l.console.Out
	if err := l.confirmDestructive(ctx, phase.Plan{}, func() error {
		if r.State != lent.Joined {
			return l.confirmLosses(yes, "Revoke the invitation?", "the invitation of "+name)
		}
		fmt.Fprintf(w, "DESTRUCTIVE: the node %s is removed from the cluster\n    will be lost: its pods and their emptyDir volumes\n", name)
		return l.console.confirmUnless(yes, "Revoke "+name+"?")
	}); err != nil {
		return err
	}
	if r.State == lent.Joined {
		if err := lent.Vacate(ctx, l.api, name, l.console.println); err != nil {
			return err
		}
	}
	// Block invalidates the invitation, deletes the Node, and keeps the kubelet from registering again.
	if err := r.Block(ctx, l.api); err != nil {
		return err
	}
	if err := l.release(ctx, name); err != nil {
		return err
	}
	fmt.Fprintf(w, "revoked %s; its name and the pod range %s are free\n", name, r.Config.Node().Pods)
	if r.State == lent.Joined || r.State == lent.Used { // the owner has redeemed the invitation, and so has changed the server
		fmt.Fprintln(w, "next, its owner runs on the server: kubeinit node leave --offline")
	}
	return nil
}

// ListInvitations passes the records of all invitations and lent nodes to show.
func ListInvitations(ctx context.Context, c Console, file string, show func([]lent.Record) error) error {
	return sessionConfig{file: file}.withSession(ctx, c, func(ctx context.Context, s *session) error {
		records, err := lent.List(ctx, s.apiClient(), time.Now())
		if err != nil {
			return err
		}
		return show(records)
	})
}

// RevokeInvitation invalidates an invitation, and removes its node from the cluster.
func RevokeInvitation(ctx context.Context, c Console, o Options, name string) error {
	config := sessionConfig{file: o.File, selectHosts: requireAnyControlPlane, locked: true, breakLock: o.BreakLock}
	return config.withSession(ctx, c, func(ctx context.Context, s *session) error {
		if err := s.dropUninstalledNodes(ctx); err != nil {
			return err
		}
		l, err := openLending(ctx, s)
		if err != nil {
			return err
		}
		return l.revoke(ctx, name, o.Yes)
	})
}

// dropUninstalledNodes removes from s.inv the nodes that have no pod range yet, so that openLending accepts the inventory.
// A new invitation must wait for the ranges of those nodes, but a revocation need not.
func (s *session) dropUninstalledNodes(ctx context.Context) error {
	d, err := readDecisions(ctx, s.inv, s.hosts)
	if err != nil || d == nil {
		return err
	}
	for _, h := range s.inv.Nodes() {
		if !d.NodeRanges[h.Name].IsValid() {
			s.inv = withoutHosts(s.inv, []string{h.Name})
		}
	}
	return nil
}
