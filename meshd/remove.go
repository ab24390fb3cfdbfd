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
		p           paths
		stolen, org bool
	)
	cmd := &cobra.Command{
		Use:     "remove GATEWAY|SITE",
		Aliases: []string{"revoke"},
		Short:   "Revoke a gateway or a site (alias: revoke)",
		Long: `Remove revokes the certificate of a gateway, or of all gateways of a site, and cancels their
tickets. Run it on an issuer. It shows what it will revoke and asks for confirmation.

Within seconds all gateways reject packets from the revoked keys, also from an attacker who has a
copy of them. A disconnected gateway learns of the revocation when it reconnects. The names and
prefixes can be reused at once.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if org {
				return explain(removeOrganisation(cmd, p.client(), args[0]), &p)
			}
			out := cmd.OutOrStdout()
			h, err := p.client().Removal(cmd.Context(), args[0])
			if err != nil {
				return explainIssuer(err, &p, "meshd grants lists them", "revoke the other gateways of this site by name: meshd remove GATEWAY")
			}
			printListing(cmd, h)
			for _, m := range h.Members {
				if m.Issuer && stolen {
					return cli.Hint(fmt.Errorf("%s is an issuer: an attacker with its keys could issue new certificates; nothing was changed", m.Gateway),
						"meshd recover --stolen --without "+m.Gateway)
				} else if m.Issuer {
					fmt.Fprintf(out, "\n%s is an issuer: %s.\n", m.Gateway, issuerKeyStaysValid)
				}
			}
			fmt.Fprintln(out, "\nThese will be revoked, and their routes withdrawn.", irreversible)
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
	cmd.Flags().BoolVar(&stolen, "stolen", false, "its keys were stolen: refuse if revoking would not lock the attacker out")
	cmd.Flags().BoolVar(&org, "org", false, "revoke an organisation; run this on the gateway with the root CA key")
	return withConfirmation(&p, cmd)
}

const (
	irreversible        = "It cannot be undone: rejoining needs a new ticket and an empty state directory."
	issuerKeyStaysValid = "its issuing key stays valid until meshd recover, so wipe its state directory"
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
	fmt.Fprintf(out, "Organisation %q will be revoked with its gateways: %s.\nIt cannot be undone. Its address ranges can be reused; its name cannot.\n", name, strings.Join(gateways, ", "))
	if err := confirm(cmd); err != nil {
		return err
	}
	if _, err = ctl.RemoveOrganisation.Do(cmd.Context(), client, ctl.Text{Text: name}); err == nil {
		fmt.Fprintln(out, name, "is removed")
	}
	return err
}
