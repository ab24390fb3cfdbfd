package command

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func newTickets() *cobra.Command {
	cmd := newTicketList("tickets")
	cmd.Example = "  meshd tickets\n  meshd tickets --json"
	cmd.AddCommand(newTicketCancel())
	return cmd
}

func newTicketList(name string) *cobra.Command {
	cmd := newListing("tickets", "List the tickets, or cancel one", ctl.ListTickets)
	cmd.Use = name
	return cmd
}

func newTicketCancel() *cobra.Command {
	var p paths
	cancel := &cobra.Command{
		Use:   "cancel ID|GATEWAY|SITE|-",
		Short: "Cancel a ticket",
		Long: `Cancel invalidates a ticket. Name it by its ID or a unique start of that, by the gateway or site
that it is for, or with "-" by the ticket itself on standard input. Run this on an issuer.

Permanent members that have joined with a reusable ticket stay. The members of an ephemeral ticket
are revoked with it, and stop. At a terminal, the command asks for confirmation.`,
		Example: `  meshd tickets cancel 3fa8
  meshd tickets cancel gw-20
  meshd tickets cancel - < ticket.txt`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := ticketID(cmd, &p, args[0])
			if err != nil {
				return err
			}
			if err := confirmCancel(cmd, id); err != nil {
				return err
			}
			h, err := ctl.CancelTicket.Do(cmd.Context(), p.client(), ctl.Name(id))
			if err != nil {
				return explainIssuer(err, &p, whereTicketsAre(cmd, &p), "if the wrong machine used it: meshd remove GATEWAY")
			}
			return printResult(cmd, h, func(w io.Writer, h ctl.Listing, _ bool) {
				for _, t := range h.Tickets {
					printCancelled(w, t)
				}
			})
		},
	}
	return withJSON(withConfirmation(&p, cancel))
}

// confirmCancel asks only at a terminal, so that scripts need no --yes.
func confirmCancel(cmd *cobra.Command, id string) error {
	if !cli.IsTerminal(cmd.InOrStdin()) {
		return nil
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "This cancels ticket %s. If the ticket is ephemeral, all its running members are revoked.\n", printable(id))
	return confirm(cmd)
}

// whereTicketsAre returns the hint for an unknown ticket. The hint names the other issuers, because an issuer lists, and
// finds by name, only the tickets that it made.
func whereTicketsAre(cmd *cobra.Command, p *paths) string {
	const hint = "meshd tickets lists them"
	if t, err := newTarget(cmd, p); err == nil && len(t.otherIssuers()) > 0 {
		return hint + "; if another issuer made it, give its ID, or run this there: " + abbreviate(t.otherIssuers())
	}
	return hint
}

// ticketID returns the ID, or the start of an ID, that the argument of meshd tickets cancel means. The argument is "-",
// a whole ticket, a gateway, a site or an ID. The name of a gateway or a site takes precedence over an ID.
func ticketID(cmd *cobra.Command, p *paths, arg string) (string, error) {
	if arg == "-" {
		t, err := readTicket(cmd)
		if err != nil {
			return "", err
		}
		return t.ID(), nil
	}
	if len(arg) > maxTicketArgument { // a whole ticket is parsed here, so that no error message repeats the secret
		t, err := parseTicket(arg)
		if err != nil {
			return "", err
		}
		return t.ID(), nil
	}
	listing, err := ctl.ListTickets.Do(cmd.Context(), p.client(), ctl.None{})
	if err != nil {
		return "", explain(err, p)
	}
	return ticketIDByName(listing.Tickets, arg)
}

// ticketIDByName returns the ID of the ticket for the gateway or site arg. It prefers a ticket whose cancellation has an
// effect, and several such tickets are an error. If no ticket has that name, it returns arg, which may be an ID.
func ticketIDByName(tickets []core.TicketStatus, arg string) (string, error) {
	// The resolver expands a site to the gateways in its tickets, unless a gateway has the name arg.
	var holders resolver
	for _, t := range tickets {
		holders.known = append(holders.known, core.PeerStatus{Gateway: t.Gateway, Site: t.Site})
	}
	names := holders.gateways(arg)
	var ids []string
	for _, t := range tickets {
		isNamed := slices.Contains(names, t.Gateway) && (t.Gateway == arg || t.Site == arg)
		hasEphemeralMembers := t.Ephemeral && t.Members > 0 // cancelling revokes these members, even if no use is left
		if isNamed && (t.Used.IsZero() || hasEphemeralMembers) {
			ids = append(ids, t.ID)
		}
	}
	switch {
	case len(ids) > 1:
		return "", cli.Hint(fmt.Errorf("%d tickets are for %s: %s", len(ids), arg, strings.Join(ids, ", ")),
			"name one by its ID; meshd tickets lists them")
	case len(ids) == 1:
		return ids[0], nil
	}
	// No ticket with that name can be cancelled. With the ID of a used ticket, the issuer can tell the user that it was used.
	for _, t := range tickets {
		isUsedBySite := t.Site == arg && !t.Used.IsZero()
		if t.Gateway == arg || isUsedBySite {
			return t.ID, nil
		}
	}
	return arg, nil
}

// maxTicketArgument is the length of the longest name of a gateway or a site. An ID is shorter, so a longer argument must
// be a whole ticket.
const maxTicketArgument = 63

func printCancelled(w io.Writer, t core.TicketStatus) {
	fmt.Fprintf(w, "the ticket for %s is void\n", ticketHolders(t.Gateway, t.Site, t.Uses, t.Ephemeral))
	switch {
	case t.Ephemeral && t.Members > 0:
		fmt.Fprintf(w, "its members (%d) are revoked, and stop\n", t.Members)
	case !t.Ephemeral && t.Joins > 0:
		fmt.Fprintf(w, "the gateways that joined with it (%d) stay members; meshd grants lists them, meshd remove GATEWAY revokes one\n", t.Joins)
	}
}

// ticketState is the column STATE of a listing.
func ticketState(t core.TicketStatus, now time.Time) string {
	at := func(t time.Time) string { return t.Local().Format(cli.TimeLayout) }
	state := "open until " + at(t.Expiry)
	if !t.Used.IsZero() {
		state = "used " + at(t.Used)
	} else if now.After(t.Expiry) {
		state = "ended " + at(t.Expiry)
	} else if t.Orphaned { // the ticket's issuer was removed or replaced
		state = "ended with its issuer " + t.Issuer
	}
	if t.Uses != 0 {
		state += fmt.Sprintf(", %d of %s uses", t.Joins, usesText(t.Uses))
	}
	if t.Leaf {
		state += fmt.Sprintf(", leaves, %d running", t.Members)
	} else if t.Ephemeral {
		state += fmt.Sprintf(", ephemeral, %d running", t.Members)
	}
	return state
}
