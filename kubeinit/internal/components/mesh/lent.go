package mesh

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Issuers are the hosts of an inventory that issue tickets for lent nodes. There is at least one.
//
// A lent node outside the LAN of a site joins the mesh itself. The operator gets a ticket for the node's pod range from the
// first issuer, and puts the ticket into the invitation. The owner's kubeinit then runs the steps of JoinWithTicket.
type Issuers []host.Host

// FindIssuers returns the running issuers among the connected hosts.
func FindIssuers(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (Issuers, error) {
	found := slices.DeleteFunc(issuerCandidates(inv, hosts), func(h host.Host) bool {
		s, err := readStatus(ctx, h)
		return err != nil || !s.Self.Issuer
	})
	if len(found) == 0 {
		return nil, cli.Hint(errors.New("no reachable host of the inventory is a running issuer of the mesh"),
			"start meshd on an issuer, or add one to the inventory; meshd issuer list names them")
	}
	return found, nil
}

// CheckName refuses a name that a gateway or a site of the mesh has: a ticket for that name would replace the member.
func (is Issuers) CheckName(ctx context.Context, name string) error {
	l, err := readLedger(ctx, is[0], "grants")
	if err == nil && slices.ContainsFunc(l.Members, func(m ledgerEntry) bool { return m.Gateway == name || m.Site == name }) {
		return cli.Hint(fmt.Errorf("the mesh has a gateway or a site named %s", name), "choose another name; meshd grants on "+is[0].Name()+" lists the members")
	}
	return err
}

// Ticket returns a single-use ticket, which is a secret, for a node that announces its own pods.
func (is Issuers) Ticket(ctx context.Context, name string, pods netip.Prefix, ttl time.Duration) (string, error) {
	args := []string{"meshd", "ticket", "--ttl", ttl.String(), "--site", name, "--gateway", name, "--prefix", pods.String()}
	out, err := is[0].Run(ctx, host.Command{Args: args, Secret: true})
	if _, refused := errors.AsType[*host.ExitError](err); refused {
		return "", fmt.Errorf("%s issues no ticket for %s: %s", is[0].Name(), name, strings.TrimPrefix(firstLine(out.Stderr), "error: "))
	}
	return strings.TrimSpace(out.Stdout), err
}

// Revoke cancels the open tickets of a lent node and revokes its membership. A ticket or a member must have both the name and
// the pod range, which proves that it belongs to this node.
func (is Issuers) Revoke(ctx context.Context, name string, pods netip.Prefix) error {
	isOfNode := func(e ledgerEntry) bool { return e.Gateway == name && slices.Contains(e.Prefixes, pods) }
	for _, issuer := range is { // each issuer lists only its own tickets
		l, err := readLedger(ctx, issuer, "tickets")
		if err != nil {
			return err
		}
		for _, t := range l.Tickets {
			if isOfNode(t) && t.Used.IsZero() && time.Now().Before(t.Expiry) {
				if _, err := issuer.Run(ctx, host.Command{Args: []string{"meshd", "tickets", "cancel", t.ID}}); err != nil {
					return err
				}
			}
		}
	}
	l, err := readLedger(ctx, is[0], "grants")
	if err == nil && slices.ContainsFunc(l.Members, isOfNode) {
		_, err = is[0].Run(ctx, host.Command{Args: []string{"meshd", "remove", "--yes", name}})
	}
	return err
}

// JoinWithTicket returns the steps that make a lent node its own gateway. The ticket grants its pod
// range, and may be empty once the node has joined.
func JoinWithTicket(inv *inventory.Inventory, h *inventory.Host, program action.Content, ticket string) phase.List {
	b := &builder{inv: inv}
	b.addMember(&Config{Ticket: ticket, lent: true, Program: func(string) action.Content { return program }}, h)
	// A lent node needs no step for a grant: its address lies in the pod range that the ticket grants.
	return b.steps.Without(func(s phase.Step) bool { return strings.HasSuffix(s.ID, "/grant") })
}

// joinWithTicket redeems the ticket of an invitation.
func (m *membership) joinWithTicket(ctx context.Context, h host.Host) error {
	out, err := h.Run(ctx, host.Command{Args: []string{"meshd", "join", "-"}, Stdin: strings.NewReader(m.config.Ticket)})
	if _, failed := errors.AsType[*host.ExitError](err); !failed {
		return err
	}
	switch {
	case strings.Contains(out.Stderr, "ticket was refused"):
		return lent.Refused("its mesh ticket was used or revoked, or has expired")
	case issuerUnreachable.MatchString(out.Stderr):
		return cli.Hint(err, fmt.Sprintf("allow outbound UDP port %d, then repeat the command", meshPort))
	}
	return err
}

// IsMember reports whether a host has the state of a mesh member.
func IsMember(ctx context.Context, h host.Host) (bool, error) {
	return fileExists(ctx, h, meshState+"/certificate")
}

// Leave runs meshd leave on a member. An issuer then revokes the member, which frees its name and prefixes.
func Leave(ctx context.Context, h host.Host) error {
	if joined, err := IsMember(ctx, h); err != nil || !joined {
		return err
	}
	_, err := h.Run(ctx, host.Command{Args: []string{"meshd", "leave", "--yes"}})
	return err
}
