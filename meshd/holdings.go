package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func newGrants() *cobra.Command {
	cmd := newListing("grants", "Show which gateway was granted which prefixes, or take some back", (*ctl.Client).Grants)
	cmd.AddCommand(newRelease())
	return cmd
}

func newTickets() *cobra.Command {
	var p places
	cancel := &cobra.Command{
		Use:   "cancel ID",
		Short: "Make a ticket void that was not used yet",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			h, err := p.client().Cancel(cmd.Context(), args[0])
			for _, t := range h.Tickets {
				fmt.Fprintf(cmd.OutOrStdout(), "the ticket for gateway %s of site %s is void\n", t.Gateway, t.Site)
			}
			return explainHolding(err, &p, "meshd tickets lists them", "if that is not who it was meant for: meshd remove GATEWAY")
		},
	}
	p.addRun(cancel)
	cmd := newListing("tickets", "Show the tickets that were made here, or cancel one", (*ctl.Client).Tickets)
	cmd.AddCommand(cancel)
	return cmd
}

func newListing(name, short string, ask func(*ctl.Client, context.Context) (ctl.Holdings, error)) *cobra.Command {
	var (
		p      places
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
			printHoldings(cmd, h)
			return nil
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	p.addRun(cmd)
	return cmd
}

func newRemove() *cobra.Command {
	var (
		p           places
		stolen, org bool
	)
	cmd := &cobra.Command{
		Use:   "remove GATEWAY|SITE",
		Short: "Throw a gateway or a site out of the mesh",
		Long: `Remove withdraws the certificates of a gateway, or of all gateways of a site, and cancels the tickets
for them. It is typed at an issuer, says what it will do, and asks.

Within seconds no gateway takes packets from these keys any more, also not from a thief with a copy of
them. One that is cut off learns of it when it is back. Names and prefixes are free at once.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if org {
				return explain(removeOrganisation(cmd, p.client(), args[0]), &p)
			}
			out := cmd.OutOrStdout()
			h, err := p.client().Removal(cmd.Context(), args[0])
			if err != nil {
				return explainHolding(err, &p, "meshd grants lists them", "other gateways of this site are removed by their names")
			}
			printHoldings(cmd, h)
			for _, m := range h.Members {
				if m.Issuer && stolen {
					return cli.Hint(fmt.Errorf("%s is an issuer, whose thief would let himself in again; nothing was changed", m.Gateway),
						"meshd recover --stolen --without "+m.Gateway)
				} else if m.Issuer {
					fmt.Fprintf(out, "\n%s is an issuer: %s.\n", m.Gateway, keepsItsKey)
				}
			}
			fmt.Fprintln(out, "\nThese go, with their routes.", noWayBack)
			if err := confirm(cmd); err != nil {
				return err
			}
			if _, err := p.client().Remove(cmd.Context(), args[0]); err != nil {
				return explain(err, &p)
			}
			fmt.Fprintf(out, "%s is removed\n", args[0])
			return nil
		},
	}
	cmd.Flags().BoolVar(&stolen, "stolen", false, "somebody else has its state: refuse if removing it would not lock him out")
	cmd.Flags().BoolVar(&org, "org", false, "the name is that of an organisation; typed where the key of the authority is")
	return consenting(&p, cmd)
}

const (
	noWayBack   = "It cannot be undone: the way back is a new ticket and an empty state."
	keepsItsKey = "its issuing key stays good until meshd recover, so wipe its state"
)

// consenting gives a command the flags for the daemon and for confirm.
func consenting(p *places, cmd *cobra.Command) *cobra.Command {
	cmd.Flags().Bool("yes", false, "do not ask")
	p.addRun(cmd)
	return cmd
}

// confirm asks whether to go on.
func confirm(cmd *cobra.Command) error {
	if yes, _ := cmd.Flags().GetBool("yes"); yes {
		return nil
	}
	refused := errors.New("nothing was changed")
	if !cli.IsTerminal(cmd.InOrStdin()) {
		return cli.Hint(refused, "nobody can be asked here; --yes goes on")
	}
	fmt.Fprint(cmd.ErrOrStderr(), "Go on? [yes/no] ")
	word, err := awaitInput(cmd, readLine)
	if word = strings.ToLower(word); err == nil && word != "yes" && word != "y" {
		return refused
	}
	return err
}

func readLine(in io.Reader) (string, error) {
	line, _ := bufio.NewReader(io.LimitReader(in, maxTicket)).ReadString('\n') // nothing is an answer too
	return strings.TrimSpace(line), nil
}

// explainHolding is explain with the cures for what is not there, and for what must stay.
func explainHolding(err error, p *places, unknown, stays string) error {
	if remote, ok := errors.AsType[*ctl.Error](err); ok {
		switch remote.Status {
		case http.StatusNotFound:
			return cli.Hint(err, unknown)
		case http.StatusConflict:
			return cli.Hint(err, stays)
		}
	}
	return explain(err, p)
}

func printHoldings(cmd *cobra.Command, h ctl.Holdings) {
	at := func(t time.Time) string { return t.Local().Format(timeLayout) }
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
			state := "open until " + at(ticket.Expiry)
			if !ticket.Used.IsZero() {
				state = "used " + at(ticket.Used)
			} else if time.Now().After(ticket.Expiry) {
				state = "ended " + at(ticket.Expiry)
			}
			t.add(text(fmt.Sprintf("%.8s", ticket.ID)), text(ticket.Site), text(ticket.Gateway), text(state), text(joinPrefixes(ticket.Prefixes)))
		}
		t.print(cmd.OutOrStdout(), coloured(cmd))
	}
}
