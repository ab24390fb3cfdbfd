package command

import (
	"cmp"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// ticketIfMissing is meshd ticket --if-missing. It makes a ticket unless the gateway is a member, and cancels the gateway's
// earlier tickets. Repeated runs therefore leave at most one open ticket.
func ticketIfMissing(cmd *cobra.Command, p *paths, req core.TicketRequest) error {
	client := p.client()
	all, err := ctl.ListGrants.Do(cmd.Context(), client, ctl.None{})
	if err != nil {
		return err
	}
	req.Gateway = cmp.Or(req.Gateway, "gw-"+req.Site)
	named := slices.DeleteFunc(all.Members, func(m core.Member) bool { return m.Gateway != req.Gateway })
	if len(named) == 0 {
		ticket, notes, err := createSoleTicket(cmd.Context(), client, req)
		if err != nil {
			return err
		}
		printEffects(cmd.ErrOrStderr(), notes)
		return printTicket(cmd, ticket)
	}
	m := named[len(named)-1]
	if m.Site != req.Site {
		return cli.Hint(fmt.Errorf("gateway %s is of site %s, not of site %s", m.Gateway, m.Site, req.Site), "choose another name with --gateway NAME")
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "%s is a member already, with %s; no ticket was made, and meshd grants changes what it has\n", m.Gateway, grantText(m.Prefixes, m.Roles()))
	// Only --json prints the member on standard output, where a script otherwise expects a ticket.
	return printResult(cmd, ctl.Listing{Version: ctl.Version, Members: named}, func(io.Writer, ctl.Listing, bool) {})
}
