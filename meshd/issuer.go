package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

func newIssuer() *cobra.Command {
	var p paths
	list := &cobra.Command{
		Use: "list", Short: "List the issuers and whether they are reachable", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := p.client().Status(cmd.Context())
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), issuers(s))
			}
			return explain(err, &p)
		},
	}
	p.addRun(list)
	add := withConfirmation(&p, &cobra.Command{
		Use: "add GATEWAY", Short: "Make a gateway an issuer; run this on the gateway with the root CA key", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := p.client().Status(cmd.Context())
			if err == nil && args[0] != s.Self.Gateway && !slices.ContainsFunc(s.Peers, func(p overlay.PeerStatus) bool { return p.Gateway == args[0] }) {
				err = fmt.Errorf("%q: %w", args[0], overlay.ErrUnknownGateway)
			}
			if err != nil {
				return explain(err, &p)
			}
			fmt.Fprintf(cmd.OutOrStdout(), "%s will be able to admit, renew and revoke any gateway of its organisation, and to grant its prefixes.\nOnly meshd recover undoes that.\n", args[0])
			if err := confirm(cmd); err != nil {
				return err
			}
			s, err = p.client().AddIssuer(cmd.Context(), args[0])
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), "issuers:", issuers(s))
			}
			return explain(err, &p)
		},
	})
	cmd := &cobra.Command{Use: "issuer", Short: "List or add issuers (intermediate CAs), which issue tickets and renew certificates"}
	cmd.AddCommand(list, add)
	return cmd
}

// isUp reports whether a gateway is this one, or answers.
func isUp(s ctl.Status, gateway string) bool {
	return gateway == s.Self.Gateway ||
		slices.ContainsFunc(s.Peers, func(p overlay.PeerStatus) bool { return p.Gateway == gateway && p.State == overlay.PeerUp })
}

func issuers(s ctl.Status) string {
	names, up := slices.Clone(s.Self.Issuers), 0
	for i, name := range names {
		if isUp(s, name) {
			up++
		} else {
			names[i] += " (does not answer)"
		}
	}
	switch list := strings.Join(names, ", "); {
	case len(names) == 0:
		return "none is known: the founder is of an earlier version, or long gone (meshd recover)"
	case up == 0:
		return list + "; if that is for good: meshd recover"
	case len(names) == 1:
		return "warning: only " + list + " renews certificates (meshd issuer add)"
	default:
		return list
	}
}
