package main

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

func newReplace() *cobra.Command {
	var p places
	cmd := &cobra.Command{
		Use: "replace GATEWAY", Short: "Print the ticket with which another machine takes a gateway's place", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return replace(cmd, &p, args[0]) },
	}
	p.addRun(cmd)
	return cmd
}

func replace(cmd *cobra.Command, p *places, name string) error {
	h, err := p.client().Grants(cmd.Context())
	if err != nil {
		return explain(err, p)
	}
	s, err := p.client().Status(cmd.Context())
	if err != nil {
		return explain(err, p)
	}
	named := slices.DeleteFunc(h.Members, func(m overlay.Member) bool { return m.Gateway != name })
	if len(named) == 0 {
		return cli.Hint(fmt.Errorf("no member is called %q", name), "meshd grants lists them")
	}
	if name == s.Self.Gateway {
		return cli.Hint(errors.New("an issuer does not replace itself: the new machine would be none"), "type this at another issuer; meshd issuer add makes one")
	}
	m, state := named[len(named)-1], "does not answer now"
	t, err := p.client().Ticket(cmd.Context(), ctl.TicketRequest{Site: m.Site, Gateway: name, Prefixes: m.Prefixes, Relay: m.Relay})
	if err != nil {
		return explain(err, p)
	}
	if isUp(s, name) {
		state = "is up now, and carries on until the new one runs"
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "the old %s %s; its meshd.yaml and route sets are yours to bring over\n", name, state)
	if m.Issuer {
		fmt.Fprintln(cmd.ErrOrStderr(), "the new one is no issuer until meshd issuer add says so;", keepsItsKey)
	}
	printTicket(cmd, t)
	return nil
}
