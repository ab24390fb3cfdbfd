package command

import (
	"cmp"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

// ticketIfMissing is meshd ticket --if-missing. However often it runs, the gateway is a member or has one open ticket.
func ticketIfMissing(cmd *cobra.Command, p *paths, req ctl.TicketRequest) error {
	client := p.client()
	all, err := ctl.ListGrants.Do(cmd.Context(), client, ctl.None{})
	if err != nil {
		return err
	}
	req.Gateway = cmp.Or(req.Gateway, "gw-"+req.Site)
	named := slices.DeleteFunc(all.Members, func(m overlay.Member) bool { return m.Gateway != req.Gateway })
	if len(named) == 0 {
		ticket, notes, err := soleTicket(cmd.Context(), client, req)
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
	return printResult(cmd, ctl.Listing{Version: ctl.Version, Members: named}, func(io.Writer, ctl.Listing, bool) {})
}
