package main

import (
	"cmp"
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
	add := changing(&p, &cobra.Command{
		Use: "add GATEWAY", Short: "Make a gateway an issuer; run this on the gateway with the root CA key", Args: cobra.ExactArgs(1),
	}, checkAddIssuer)
	cmd := &cobra.Command{Use: "issuer", Short: "List or add issuers (intermediate CAs), which issue tickets and renew certificates"}
	cmd.AddCommand(list, add)
	return cmd
}

func checkAddIssuer(t *target, args []string) (change, error) {
	name := args[0]
	if err := t.CheckMember(); err != nil {
		return change{}, err
	}
	named := func(p overlay.PeerStatus) bool {
		return (p.Gateway == args[0] || p.ID == args[0]) && p.State != overlay.PeerRevoked
	}
	candidates := peers(t.Status, named)
	if len(candidates) == 1 {
		name = candidates[0].Gateway
	}
	switch {
	case slices.Contains(t.Self.Issuers, args[0]) || len(candidates) == 1 && candidates[0].Issuer:
		return change{unchanged: name + " is an issuer already"}, nil
	case len(candidates) == 1 && candidates[0].Ephemeral:
		return change{}, fmt.Errorf("%s is an ephemeral member, and cannot be an issuer", name)
	case name != t.Self.Gateway && len(candidates) == 0:
		return change{}, cmp.Or(t.notOurs(name), fmt.Errorf("%q: %w", name, overlay.ErrUnknownGateway))
	}
	if err := cmp.Or(t.CheckRootKey("on "+name+", meshd certificate request"), t.CheckIssuer()); err != nil {
		return change{}, err
	}
	if err := t.await(peerWait, func(s ctl.Status) error {
		if isUp(s, name) {
			return nil
		}
		return fmt.Errorf("%s does not answer: %w", name, overlay.ErrNoPath)
	}); err != nil {
		return change{}, err
	}
	return change{
		effects: []string{
			name + " will be able to admit, renew and revoke any gateway of its organisation, and to grant its prefixes.",
			"Only meshd recover undoes that.",
		},
		act: func() error {
			_, err := t.client.AddIssuer(t.cmd.Context(), args[0])
			return err
		},
		verify: t.shownBy(func(s ctl.Status) (string, error) {
			if slices.Contains(s.Self.Issuers, name) && (name == args[0] || candidates[0].Organisation == s.Self.Organisation) {
				return "issuers: " + issuers(s), nil
			}
			for _, p := range peers(s, named) {
				if p.Organisation != s.Self.Organisation && (p.Issuer || s.RootCA == nil) { // a daemon of an earlier release does not say
					return fmt.Sprintf("%s is an issuer of organisation %s now", name, cmp.Or(p.Organisation, s.Mesh.Name)), nil
				}
			}
			return "", fmt.Errorf("%s has its issuing key, but does not announce that it is an issuer", name)
		}),
	}, nil
}

// addIssuerCommand is how this mesh gets another issuer.
func addIssuerCommand(s ctl.Status) string {
	if s.MultiParty() {
		return "meshd certificate request, on the future issuer"
	}
	return "meshd issuer add GATEWAY"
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
	// Only the founder's organisation has the recovery secret.
	add, replace := "meshd issuer add", "meshd recover"
	if s.MultiParty() {
		add = "meshd certificate request"
	}
	if s.Self.Organisation != "" {
		replace = "meshd certificate request"
	}
	switch list := strings.Join(names, ", "); {
	case s.Self.Excluded != "":
		return "none: this gateway was " + string(s.Self.Excluded)
	case len(names) == 0:
		return "none is known: the founder is of an earlier version, or long gone (" + replace + ")"
	case up == 0:
		return list + "; if that is for good: " + replace
	case len(names) == 1:
		return "warning: only " + list + " renews certificates (" + add + ")"
	default:
		return list
	}
}
