package main

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/plaintext"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

func newPolicy() *cobra.Command {
	var p paths
	set := changing(&p, &cobra.Command{
		Use: "set FILE", Short: "Replace the ACL of this organisation; run this on one of its issuers", Args: cobra.ExactArgs(1),
	}, checkSetPolicy)
	show := &cobra.Command{
		Use: "show", Short: "Print the ACL of this organisation and the gateways that lack it", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return explain(showPolicy(cmd, p.client()), &p) },
	}
	test := &cobra.Command{
		Use: "test SRC DST PROTO [PORT]", Short: "Test whether the gateway of DST allows a connection, and by which rule", Args: cobra.RangeArgs(3, 4),
		Example: "  meshd policy test 10.20.1.5 192.168.10.7 tcp 22",
		RunE:    func(cmd *cobra.Command, args []string) error { return explain(testPolicy(cmd, p.client(), args), &p) },
	}
	p.addRun(show)
	p.addRun(test)
	cmd := &cobra.Command{
		Use: "policy", Short: "Manage the access control list (ACL) of this organisation",
		Long: `A policy is a stateful firewall: it says which sources may open connections to the sites of this
organisation. The first matching rule decides; if none matches, the connection is allowed.

  allow from org:kyoto-u to site:zurich tcp 22,8000-8080
  allow from 10.30.0.0/24 to 192.168.10.53 udp 53
  deny from any to site:zurich`,
	}
	cmd.AddCommand(set, show, test)
	return cmd
}

func checkSetPolicy(t *target, args []string) (change, error) {
	ctx := t.cmd.Context()
	if err := t.CheckIssuer(); err != nil {
		return change{}, err
	}
	b, err := readText(args[0], overlay.MaxPolicy)
	if err != nil {
		return change{}, err
	}
	next := ctl.Text{Text: string(b), File: args[0]}
	warnings, err := ctl.CheckPolicy.Do(ctx, t.client, next)
	if err != nil {
		return change{}, err
	}
	now, err := ctl.Policy.Do(ctx, t.client, ctl.None{})
	if err != nil {
		return change{}, err
	}
	printLines(t.cmd.ErrOrStderr(), append(warnings, unenforced(now)...), false)
	// The same rules are signed again all the same: that overrides a version from an issuer behind a partition.
	same := now.By != "" && now.Text == plaintext.Typed(next.Text)
	return change{
		effects: append(policyDiff(now.Text, next.Text),
			fmt.Sprintf("This replaces the policy of all sites of %s. Established connections are kept.", now.Organisation)),
		act: func() error {
			_, err := ctl.SetPolicy.Do(ctx, t.client, next)
			return err
		},
		verify: acknowledged("it is signed" + when(same, " again, and no rule has changed") + "; meshd policy show names gateways that do not have it yet"),
	}, nil
}

// policyDiff lists the removed and the added lines. The first matching rule decides, so a moved line is both.
func policyDiff(before, after string) (diff []string) {
	lines := func(text string) []string {
		return slices.DeleteFunc(strings.Split(plaintext.Typed(text), "\n"), func(line string) bool { return line == "" })
	}
	old := lines(before)
	var added []string
	for _, line := range lines(after) {
		i := slices.Index(old, line)
		if i < 0 {
			added = append(added, "+ "+policyLine(line))
			continue
		}
		for _, gone := range old[:i] {
			diff = append(diff, "- "+policyLine(gone))
		}
		old = old[i+1:]
	}
	for _, gone := range old {
		diff = append(diff, "- "+policyLine(gone))
	}
	return append(diff, added...)
}

func policyLine(line string) string {
	return printable(strings.ReplaceAll(strings.TrimRight(line, "\r\n"), "\t", " "))
}

func unenforced(p overlay.Policy) []string {
	if len(p.TooOld) == 0 {
		return nil
	}
	return []string{"these gateways enforce no policy until they are upgraded: " + strings.Join(p.TooOld, ", ")}
}

func showPolicy(cmd *cobra.Command, client *ctl.Client) error {
	p, err := ctl.Policy.Do(cmd.Context(), client, ctl.None{})
	if err != nil {
		return err
	}
	stderr := cmd.ErrOrStderr()
	if p.By == "" {
		fmt.Fprintf(stderr, "%s has no policy: all connections are allowed\n", p.Organisation)
		return nil
	}
	for line := range strings.Lines(p.Text) {
		fmt.Fprintln(cmd.OutOrStdout(), policyLine(line))
	}
	fmt.Fprintf(stderr, "policy of %s, signed by %s at %s\n", p.Organisation, p.By, p.Time.Local().Format(cli.TimeLayout))
	if len(p.Behind) > 0 {
		fmt.Fprintln(stderr, "not yet at:", strings.Join(p.Behind, ", "))
	}
	printLines(stderr, unenforced(p), false)
	return nil
}

func testPolicy(cmd *cobra.Command, client *ctl.Client, args []string) error {
	from, badFrom := netip.ParseAddr(args[0])
	to, badTo := netip.ParseAddr(args[1])
	port, badPort := strconv.ParseUint(append(args, "0")[3], 10, 16)
	if errors.Join(badFrom, badTo, badPort) != nil {
		return cli.Usage(fmt.Errorf("%q: want two addresses, a protocol, and a port up to 65535", strings.Join(args, " ")))
	}
	v, err := ctl.TestPolicy.Do(cmd.Context(), client, overlay.Flow{From: from, To: to, Protocol: args[2], Port: uint16(port)})
	if err != nil {
		return err
	}
	verdict, why := "denied", printable(v.Rule)
	if v.Allow {
		verdict = "allowed"
	}
	if v.Line > 0 {
		why = fmt.Sprintf("line %d: %s", v.Line, why)
	}
	fmt.Fprintf(cmd.OutOrStdout(), "%s by %s of %s: %s\n", verdict, v.Gateway, v.Organisation, why)
	return nil
}
