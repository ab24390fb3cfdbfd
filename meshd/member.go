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

func newLeave() *cobra.Command {
	var p places
	return consenting(&p, &cobra.Command{
		Use: "leave", Short: "Take this gateway out of the mesh for good", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := p.client().Status(cmd.Context())
			if err != nil {
				return explain(err, &p)
			}
			fmt.Fprintf(cmd.OutOrStdout(), "%s leaves mesh %s; its name and prefixes are free then.\n%s\n", s.Self.Gateway, s.Mesh.Name, noWayBack)
			if err := confirm(cmd); err != nil {
				return err
			}
			if err := p.client().Leave(cmd.Context()); err != nil {
				return cli.Hint(err, "another gateway must be an issuer and answer: meshd issuer list")
			}
			fmt.Fprintln(cmd.OutOrStdout(), "it has left\nnext: stop meshd, and delete its state directory")
			return nil
		},
	})
}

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

func newRelease() *cobra.Command {
	var p places
	return consenting(&p, &cobra.Command{
		Use: "release GATEWAY CIDR...", Short: "Take prefixes from a member, which stays one", Args: cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			prefixes, err := parsePrefixes(args[1:])
			if err != nil {
				return err
			}
			out := cmd.OutOrStdout()
			fmt.Fprintf(out, "%s gives up %s. Its meshd.yaml must not name that any more, or it will not start.\n", args[0], joinPrefixes(prefixes))
			if err := confirm(cmd); err != nil {
				return err
			}
			g, err := p.client().Narrow(cmd.Context(), ctl.GrantRequest{Gateway: args[0], Prefixes: prefixes})
			if err == nil {
				fmt.Fprintf(out, "gateway %s of site %s has now %v\n", g.Gateway, g.Site, g.Prefixes)
				printPending(out, g)
			}
			return explain(err, &p)
		},
	})
}

func newKey() *cobra.Command {
	var p places
	cmd := &cobra.Command{
		Use: "key", Short: "Print the public key with which this machine will join, for ticket --for", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := p.load()
			if err != nil {
				return err
			}
			key, err := overlay.JoinKey(overlay.OpenDir(c.State))
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), key)
			}
			return explain(err, &p)
		},
	}
	p.addState(cmd)
	return cmd
}
