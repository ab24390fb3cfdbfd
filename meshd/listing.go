package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func newListing(name, short string, ask func(*ctl.Client, context.Context) (ctl.Listing, error)) *cobra.Command {
	var (
		p      paths
		asJSON bool
	)
	cmd := &cobra.Command{
		Use: name, Short: short, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			h, err := ask(p.client(), cmd.Context())
			switch {
			case err != nil:
				return explain(err, &p)
			case asJSON:
				return printJSON(cmd.OutOrStdout(), h)
			case len(h.Members)+len(h.Tickets) == 0:
				fmt.Fprintln(cmd.OutOrStdout(), "no "+name)
			}
			printListing(cmd, h)
			return nil
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	p.addRun(cmd)
	return cmd
}

func printListing(cmd *cobra.Command, h ctl.Listing) {
	at := func(t time.Time) string { return t.Local().Format(cli.TimeLayout) }
	if len(h.Members) > 0 {
		t := new(table)
		t.head("SITE", "GATEWAY", "CERTIFIED UNTIL", "PREFIXES")
		for _, m := range h.Members {
			until := styled("not heard of", poor)
			if !m.NotAfter.IsZero() {
				until = text(at(m.NotAfter))
			}
			t.add(text(m.Site), text(m.Gateway), until, text(joinPrefixes(m.Prefixes)))
		}
		t.print(cmd.OutOrStdout(), coloured(cmd))
	}
	if len(h.Tickets) > 0 {
		t := new(table)
		t.head("TICKET", "SITE", "GATEWAY", "STATE", "PREFIXES")
		for _, ticket := range h.Tickets {
			t.add(text(fmt.Sprintf("%.8s", ticket.ID)), text(ticket.Site), text(ticket.Gateway), text(ticketState(ticket, time.Now())), text(ticketGrant(ticket.Prefixes, ticket.Pooled)))
		}
		t.print(cmd.OutOrStdout(), coloured(cmd))
	}
}
