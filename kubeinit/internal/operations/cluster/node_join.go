package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// A join stores its settings on the server before the first step. Stored settings therefore mean that a join has begun, and
// only the same invitation may continue that join.

// Join makes this server a node of the cluster that issued the invitation, or resumes an interrupted join.
func (o *LentServer) Join(ctx context.Context, c Console, invitation *lent.Invitation, keepContainerd bool) error {
	settings, err := readSettings(ctx)
	resumes := settings != nil
	switch {
	case err != nil:
		return err
	case !resumes && (o.CPU == "" || o.Memory == ""):
		return cli.Usage(errors.New("--cpu and --memory are required: they limit what the cluster's pods may use of this server"))
	case !resumes:
		settings = &lent.Settings{Config: invitation.Config, CA: invitation.CA, Invitation: invitation.ID()}
	case settings.Invitation != invitation.ID():
		return cli.Hint(fmt.Errorf("this server is lent to cluster %s as %s, by another invitation", settings.Config.Inventory.Cluster.Name, settings.Config.Name),
			"kubeinit node leave, then repeat the command")
	}
	settings.KeepContainerd = settings.KeepContainerd || keepContainerd
	return o.withServer(ctx, c, settings, func(ctx context.Context, s *server) error {
		if !resumes {
			if err := s.checkFirstJoin(ctx, invitation); err != nil {
				return err
			}
		}
		return s.join(ctx, invitation)
	})
}

// checkFirstJoin refuses an invitation that is known to be invalid. It also refuses a server that has a journal or a mesh
// membership already, because "kubeinit node leave" would later roll back or remove what the join did not create.
func (s *server) checkFirstJoin(ctx context.Context, i *lent.Invitation) error {
	if err := i.CheckExpiry(time.Now()); err != nil {
		return err
	}
	log, err := journal.Open(ctx, s.host)
	if err != nil {
		return err
	}
	if len(log.ToUndo()) > 0 {
		return cli.Faults(cli.Hint(fmt.Errorf("this server is a host of an inventory: %s records changes by kubeinit apply", journal.File),
			"that cluster's operator first runs: kubeinit reset -f FILE HOST"))
	}
	// A server in a site's LAN can test the invitation at the API now. A future member of the mesh cannot reach the API yet.
	if !i.Config.Node().InMesh() {
		_, err := lent.NewRedeemer(i, i.Config.Servers()).Fetch(ctx)
		return err
	}
	member, err := mesh.IsMember(ctx, s.host)
	if member {
		return cli.Faults(cli.Hint(errors.New("this server is a gateway of a mesh already"), "lend another server, or ask for an invitation with --address"))
	}
	return err
}

// join plans and runs the steps that make this server a node. After a failure, join rolls the server back if the cluster has
// refused the invitation, or if the invitation is still unused. Otherwise the changes stay, so that the join can be resumed.
func (s *server) join(ctx context.Context, i *lent.Invitation) error {
	if _, err := s.checkOwner(ctx); err != nil {
		return err
	}
	const upgrading = false
	in, _, err := s.inspect(ctx, upgrading)
	if err != nil {
		return err
	}
	in.Owner.Invitation = i
	all, err := steps.LentNode(in)
	if err != nil {
		return err
	}
	began, err := s.execute(ctx, all, s.terms())
	switch {
	case !began || ctx.Err() != nil: // no step has run, or the run was interrupted and can be resumed
		return err
	case err == nil:
		return s.awaitReady(ctx)
	case errors.Is(err, lent.ErrRefused) || !s.invitationUsed(ctx):
		s.warn("rolling this server back")
		return errors.Join(err, s.rollBack(ctx))
	}
	return err
}

// invitationUsed reports whether the server may have redeemed its single-use credentials: those for the cluster, or the ticket
// for the mesh. An error counts as a use.
func (s *server) invitationUsed(ctx context.Context) bool {
	redeemed, err := lent.Redeemed(ctx, s.host)
	if redeemed || err != nil {
		return true
	}
	if !s.settings.Config.Node().InMesh() {
		return false
	}
	member, err := mesh.IsMember(ctx, s.host)
	return member || err != nil
}

// terms explains the consequences of joining that the plan does not show.
func (s *server) terms() string {
	c := &s.settings.Config
	network := "in its LAN"
	if c.Node().InMesh() {
		network = "as a gateway of the cluster's mesh VPN"
	}
	return fmt.Sprintf(`This server becomes the node %s of cluster %s (CA %s),
at %s %s. All its pods together get at most %s.
The operator gets no SSH access. But the cluster's administrators can run privileged pods, and so become
root here, lift the limits, and reach every network that this server reaches.
kubeinit node leave rolls the changes above back.
`, c.Name, c.Inventory.Cluster.Name, ownership.Hashes(s.settings.CA)[0], c.Node().Address, network, s.settings.Limits)
}
