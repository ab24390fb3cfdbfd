package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

// firstFlags describe the first gateway of an organisation.
type firstFlags struct {
	overlay.FirstGateway
	prefixes []string
}

func (f *firstFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.Site, "site", "", "for a new organisation: name of this `SITE`")
	cmd.Flags().StringArrayVar(&f.prefixes, "prefix", nil, "for a new organisation: `CIDR` of a LAN of this site; may be repeated")
	cmd.Flags().StringVar(&f.Gateway, "gateway", "", "for a new organisation: `NAME` of this gateway (default gw-SITE)")
	cmd.MarkFlagsRequiredTogether("site", "prefix")
}

func (f *firstFlags) parse() (err error) {
	f.Prefixes, err = parsePrefixes(f.prefixes)
	return err
}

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
