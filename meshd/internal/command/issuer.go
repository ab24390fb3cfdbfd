package command

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/doctor"
	"github.com/planetmesh/planetmesh/overlay"
)

func newIssuer() *cobra.Command {
	list := querying(&cobra.Command{
		Use: "list", Short: "List the issuers and whether they are reachable", Args: cobra.NoArgs,
		Example: "  meshd issuer list",
	}, listIssuers,
		func(w io.Writer, l issuerList, _ bool) { fmt.Fprintln(w, l.summary) })
	add := changing(new(paths), &cobra.Command{
		Use: "add GATEWAY|SITE", Short: "Make a gateway an issuer; run this on the gateway with the root CA key", Args: cobra.ExactArgs(1),
		Example: "  meshd issuer add gw-lagos",
	}, checkAddIssuer)
	cmd := &cobra.Command{Use: "issuer", Short: "List or add issuers (intermediate CAs), which issue tickets and renew certificates"}
	cmd.AddCommand(list, add)
	return cmd
}

// issuerList is the output of meshd issuer list.
type issuerList struct {
	Version int           `json:"version"`
	Issuers []issuerState `json:"issuers"`
	summary string
}

type issuerState struct {
	Gateway string `json:"gateway"`
	Up      bool   `json:"up"`
}

func listIssuers(cmd *cobra.Command, p *paths, _ []string) (issuerList, error) {
	s, err := p.client().Status(cmd.Context())
	list := issuerList{Version: ctl.Version, Issuers: []issuerState{}, summary: issuers(s)}
	if s.Self.Excluded == "" {
		for _, name := range s.Self.Issuers {
			list.Issuers = append(list.Issuers, issuerState{name, isUp(s, name)})
		}
	}
	return list, err
}

func checkAddIssuer(t *target, args []string) (change, error) {
	nameOrID, err := meshResolver(t.Status).gateway(args[0])
	if err := cmp.Or(t.CheckMember(), err); err != nil {
		return change{}, err
	}
	name := nameOrID
	named := func(p overlay.PeerStatus) bool {
		return (p.Gateway == nameOrID || p.ID == nameOrID) && p.State != overlay.PeerRevoked
	}
	candidates := peers(t.Status, named)
	if len(candidates) == 1 {
		name = candidates[0].Gateway
	}
	switch {
	case slices.Contains(t.Self.Issuers, nameOrID) || len(candidates) == 1 && candidates[0].Issuer:
		return checkAddSigner(t, name)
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
	tickets, err := ctl.ListTickets.Do(t.cmd.Context(), t.client, ctl.None{})
	if err != nil {
		return change{}, err
	}
	policy, err := t.currentPolicy()
	if err != nil {
		return change{}, err
	}
	ours := len(candidates) == 0 || candidates[0].Organisation == t.Self.Organisation
	earlier := slices.ContainsFunc(tickets.Tickets, func(s overlay.TicketStatus) bool { return s.Ephemeral && isOpenAndReusable(s) })
	return change{
		effects: []string{
			name + " will be able to admit, renew and revoke any gateway of its organisation, and to grant its prefixes.",
			"meshd remove --stolen revokes its key again, and the gateway with it.",
			when(earlier, "The existing reusable tickets lack its address. Replace those tickets, or configure that address as a seed of their members."),
			when(!ours, "If that organisation has a document, "+name+" can sign the document only after a signer has also run this command."),
			when(ours, t.documentWarning(policy, documentFirst)),
		},
		act: func() error {
			_, err := ctl.AddIssuer.Do(t.cmd.Context(), t.client, ctl.Name(nameOrID))
			return err
		},
		verify: t.shownBy(func(s ctl.Status) (string, error) {
			if slices.Contains(s.Self.Issuers, name) && (name == nameOrID || candidates[0].Organisation == s.Self.Organisation) {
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

// checkAddSigner adds an issuer of this organisation to its document, if there is a document.
func checkAddSigner(t *target, name string) (change, error) {
	ctx := t.cmd.Context()
	unchanged := change{unchanged: name + " is an issuer already"}
	policy, err := ctl.Policy.Do(ctx, t.client, ctl.None{})
	if err != nil || len(policy.Signers) == 0 || !slices.Contains(t.Self.Issuers, name) {
		return unchanged, err
	}
	document, err := ctl.GetDocument.Do(ctx, t.client, ctl.None{})
	if err != nil {
		return change{}, err
	}
	document.Issuers = append(document.Issuers, overlay.Signer{Gateway: name})
	document.ACL = "" // only the signers of the plan are used
	plan, err := ctl.PlanDocument.Do(ctx, t.client, ctl.NewDocument{Document: document})
	if err != nil || len(plan.Added) == 0 {
		return unchanged, err
	}
	return change{
		effects: []string{fmt.Sprintf("%s, with key %s, will be able to sign the document of %s, and to revoke its other signers.", name, plan.Added[0].Key, policy.Organisation)},
		act: func() error {
			_, err := ctl.AddIssuer.Do(ctx, t.client, ctl.Name(name))
			return err
		},
		verify: func() (string, error) {
			down, err := t.awaitPolicy(applyOnOldestIssuer)
			return name + " is a signer" + when(len(down) > 0, "; "+downReport(down)), err
		},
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
		switch {
		case isUp(s, name):
			up++
		case slices.ContainsFunc(s.Peers, func(p overlay.PeerStatus) bool { return p.Gateway == name && answersProbes(p) }):
			up++ // a recovery would not repair the tunnel
			names[i] += " (its tunnel fails)"
		default:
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
		return "no issuer is known: the first gateway runs an older release or has long been offline (" + replace + ")"
	case up == 0 && doctor.Starting(s):
		return strings.Join(s.Self.Issuers, ", ") + " (no answer yet)"
	case up == 0:
		return list + "; if that is for good: " + replace
	case len(names) == 1:
		return list + "; to add a second issuer: " + add
	default:
		return list
	}
}
