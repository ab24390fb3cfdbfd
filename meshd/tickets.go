package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func newTickets() *cobra.Command {
	var p paths
	cancel := &cobra.Command{
		Use:   "cancel ID",
		Short: "Cancel an unused ticket",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			h, err := p.client().Cancel(cmd.Context(), args[0])
			for _, t := range h.Tickets {
				fmt.Fprintf(cmd.OutOrStdout(), "the ticket for gateway %s of site %s is void\n", t.Gateway, t.Site)
			}
			return explainIssuer(err, &p, "meshd tickets lists them", "if the wrong machine used it: meshd remove GATEWAY")
		},
	}
	p.addRun(cancel)
	cmd := newListing("tickets", "List the tickets issued here, or cancel one", (*ctl.Client).Tickets)
	cmd.AddCommand(cancel)
	return cmd
}
