package command

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// newListing returns a command that prints the members and tickets that the call list returns.
func newListing(name, short string, list ctl.Call[ctl.None, ctl.Listing]) *cobra.Command {
	return querying(&cobra.Command{Use: name, Short: short, Args: cobra.NoArgs},
		func(cmd *cobra.Command, p *paths, _ []string) (ctl.Listing, error) {
			return list.Do(cmd.Context(), p.client(), ctl.None{})
		},
		func(w io.Writer, h ctl.Listing, colour bool) {
			if len(h.Members)+len(h.Tickets) == 0 {
				fmt.Fprintln(w, "no "+name)
			}
			printListing(w, h, colour)
		})
}

func printListing(w io.Writer, h ctl.Listing, colour bool) {
	at := func(t time.Time) string { return t.Local().Format(cli.TimeLayout) }
	if len(h.Members) > 0 {
		t := new(table)
		t.head("SITE", "GATEWAY", "CERTIFIED UNTIL", "PREFIXES AND ROLES")
		for _, m := range h.Members {
			until := styled("not heard of", poor)
			if !m.NotAfter.IsZero() {
				until = text(at(m.NotAfter))
			}
			t.add(text(m.Site), text(m.Gateway), until, text(grantText(m.Prefixes, m.Roles())))
		}
		t.print(w, colour)
	}
	if len(h.Tickets) > 0 {
		t := new(table)
		t.head("TICKET", "SITE", "GATEWAY", "STATE", "PREFIXES")
		for _, ticket := range h.Tickets {
			t.add(text(fmt.Sprintf("%.8s", ticket.ID)), text(ticket.Site), text(ticket.Gateway), text(ticketState(ticket, time.Now())), text(ticketGrant(ticket.Prefixes, ticket.Pooled)))
		}
		t.print(w, colour)
	}
}
