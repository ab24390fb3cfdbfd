package main

import (
	"errors"
	"fmt"
	"net/netip"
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
	set := withConfirmation(&p, &cobra.Command{
		Use: "set FILE", Short: "Replace the ACL of this organisation; run this on one of its issuers", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return explain(setPolicy(cmd, p.client(), args[0]), &p) },
	})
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

func setPolicy(cmd *cobra.Command, client *ctl.Client, file string) error {
	b, err := plaintext.ReadFile(file, overlay.MaxPolicy)
	if err != nil {
		return err
	}
	next, out := ctl.Text{Text: string(b), File: file}, cmd.OutOrStdout()
	warnings, err := ctl.CheckPolicy.Do(cmd.Context(), client, next)
	if err != nil {
		return err
	}
	now, err := ctl.Policy.Do(cmd.Context(), client, ctl.None{})
	if err != nil {
		return err
	}
	for _, side := range [][3]string{{"-", now.Text, next.Text}, {"+", next.Text, now.Text}} {
		for line := range strings.SplitSeq(side[1], "\n") {
			if line != "" && !strings.Contains("\n"+side[2]+"\n", "\n"+line+"\n") {
				fmt.Fprintln(out, side[0], policyLine(line))
			}
		}
	}
	printLines(cmd.ErrOrStderr(), append(warnings, unenforced(now)...), false)
	fmt.Fprintf(out, "This replaces the policy of all sites of %s. Established connections are kept.\n", now.Organisation)
	if err := confirm(cmd); err != nil {
		return err
	}
	if _, err = ctl.SetPolicy.Do(cmd.Context(), client, next); err == nil {
		fmt.Fprintln(out, "it is signed; meshd policy show names gateways that do not have it yet")
	}
	return err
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
