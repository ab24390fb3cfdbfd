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
	var p paths
	cmd := &cobra.Command{
		Use: "replace GATEWAY", Short: "Print a ticket for a machine that replaces a gateway", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return replace(cmd, &p, args[0]) },
	}
	p.addRun(cmd)
	return cmd
}

func replace(cmd *cobra.Command, p *paths, name string) error {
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
		return cli.Hint(errors.New("an issuer cannot replace itself: the new machine would not be an issuer"), "run this on another issuer; meshd issuer add GATEWAY adds one")
	}
	m, state := named[len(named)-1], "does not answer now"
	t, err := p.client().Ticket(cmd.Context(), ctl.TicketRequest{Site: m.Site, Gateway: name, Prefixes: m.Prefixes, Relay: m.Relay})
	if err != nil {
		return explain(err, p)
	}
	if isUp(s, name) {
		state = "is up now, and keeps forwarding until the new one runs"
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "the old %s %s; copy its meshd.yaml and route sets yourself\n", name, state)
	if m.Issuer {
		fmt.Fprintln(cmd.ErrOrStderr(), "the new gateway is not an issuer until you run meshd issuer add; as for the old one,", issuerKeyStaysValid)
	}
	printTicket(cmd, t)
	return nil
}
