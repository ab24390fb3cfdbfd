package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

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

func removeOrganisation(cmd *cobra.Command, client *ctl.Client, name string) error {
	s, err := client.Status(cmd.Context())
	if err != nil {
		return err
	}
	var gateways []string
	for _, p := range s.Peers {
		if p.Organisation == name {
			gateways = append(gateways, p.Gateway)
		}
	}
	if gateways == nil {
		gateways = []string{"NONE is known"}
	}
	out := cmd.OutOrStdout()
	fmt.Fprintf(out, "Organisation %q goes with its gateways: %s.\nIt cannot be undone. Its ranges are free then; its name is not.\n", name, strings.Join(gateways, ", "))
	if err := confirm(cmd); err != nil {
		return err
	}
	if _, err = ctl.RemoveOrganisation.Ask(cmd.Context(), client, ctl.Text{Text: name}); err == nil {
		fmt.Fprintln(out, name, "is removed")
	}
	return err
}
