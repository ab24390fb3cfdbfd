package main

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func newGrants() *cobra.Command {
	cmd := newListing("grants", "List the prefixes granted to each gateway, or release some", (*ctl.Client).Grants)
	cmd.AddCommand(changing(new(paths), &cobra.Command{
		Use: "release GATEWAY CIDR...", Short: "Remove prefixes from a gateway's grant; it stays a member",
		Args: cobra.MatchAll(cobra.MinimumNArgs(2), func(_ *cobra.Command, args []string) error {
			_, err := parsePrefixes(args[1:])
			return err
		}),
	}, checkRelease))
	return cmd
}

func checkRelease(t *target, args []string) (change, error) {
	name := args[0]
	prefixes, _ := parsePrefixes(args[1:]) // Args has checked them
	machines, err := t.members(name)
	if err != nil {
		return change{}, err
	}
	granted := machines[len(machines)-1].Prefixes
	for _, p := range prefixes {
		if !slices.Contains(granted, p) {
			return change{}, cli.Hint(fmt.Errorf("gateway %s has no grant %v: want one of %v", name, p, granted), "only whole grants are released; meshd grants lists them")
		}
	}
	var g ctl.Grant
	return change{
		effects: []string{
			fmt.Sprintf("%s will lose %s, and stop announcing it. Another site can then be granted it.", name, joinPrefixes(prefixes)),
			when(len(prefixes) == len(granted), "It has no other prefix."),
			"Its route sets and attached routers within that stop working, and its status warns while its meshd.yaml names it.",
		},
		act: func() (err error) {
			g, err = t.client.Narrow(t.cmd.Context(), ctl.GrantRequest{Gateway: name, Prefixes: prefixes})
			return err
		},
		verify: func() (string, error) {
			report := fmt.Sprintf("gateway %s of site %s has now %v\n", g.Gateway, g.Site, g.Prefixes)
			if g.Pending == "" {
				return report + "the gateway has its certificate; nothing is left to do", nil
			}
			return report + "the gateway does not have its certificate yet: " + printable(g.Pending) +
				"\nit can announce the released prefixes until it is reached again; to end that now: meshd remove " + name, nil
		},
	}, nil
}
