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
	var p places
	set := consenting(&p, &cobra.Command{
		Use: "set FILE", Short: "Replace the policy of this organisation; typed at one of its issuers", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return explain(setPolicy(cmd, p.client(), args[0]), &p) },
	})
	show := &cobra.Command{
		Use: "show", Short: "Print the policy of this organisation, and who does not have it", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return explain(showPolicy(cmd, p.client()), &p) },
	}
	test := &cobra.Command{
		Use: "test SRC DST PROTO [PORT]", Short: "Ask the gateway of DST whether it lets a connection in, and by which rule", Args: cobra.RangeArgs(3, 4),
		Example: "  meshd policy test 10.20.1.5 192.168.10.7 tcp 22",
		RunE:    func(cmd *cobra.Command, args []string) error { return explain(testPolicy(cmd, p.client(), args), &p) },
	}
	p.addRun(show)
	p.addRun(test)
	cmd := &cobra.Command{
		Use: "policy", Short: "Say who may connect to the sites of this organisation",
		Long: `A policy says who may begin connections to the sites of this organisation. The first line that fits
decides; if none does, the connection is allowed.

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
	doubts, err := ctl.CheckPolicy.Ask(cmd.Context(), client, next)
	if err != nil {
		return err
	}
	now, err := ctl.Policy.Ask(cmd.Context(), client, ctl.None{})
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
	printLines(cmd.ErrOrStderr(), append(doubts, unpoliced(now)...), false)
	fmt.Fprintf(out, "This replaces the policy of all sites of %s. Connections that are open go on.\n", now.Organisation)
	if err := confirm(cmd); err != nil {
		return err
	}
	if _, err = ctl.SetPolicy.Ask(cmd.Context(), client, next); err == nil {
		fmt.Fprintln(out, "it is signed; meshd policy show names gateways that do not have it yet")
	}
	return err
}

func policyLine(line string) string {
	return printable(strings.ReplaceAll(strings.TrimRight(line, "\r\n"), "\t", " "))
}

func unpoliced(p overlay.Policy) []string {
	if len(p.TooOld) == 0 {
		return nil
	}
	return []string{"these let everybody in until they are upgraded: " + strings.Join(p.TooOld, ", ")}
}

func showPolicy(cmd *cobra.Command, client *ctl.Client) error {
	p, err := ctl.Policy.Ask(cmd.Context(), client, ctl.None{})
	if err != nil {
		return err
	}
	beside := cmd.ErrOrStderr()
	if p.By == "" {
		fmt.Fprintf(beside, "%s has no policy: everybody may connect\n", p.Organisation)
		return nil
	}
	for line := range strings.Lines(p.Text) {
		fmt.Fprintln(cmd.OutOrStdout(), policyLine(line))
	}
	fmt.Fprintf(beside, "policy of %s, signed by %s at %s\n", p.Organisation, p.By, p.Time.Local().Format(cli.TimeLayout))
	if len(p.Behind) > 0 {
		fmt.Fprintln(beside, "not yet at:", strings.Join(p.Behind, ", "))
	}
	printLines(beside, unpoliced(p), false)
	return nil
}

func testPolicy(cmd *cobra.Command, client *ctl.Client, args []string) error {
	from, badFrom := netip.ParseAddr(args[0])
	to, badTo := netip.ParseAddr(args[1])
	port, badPort := strconv.ParseUint(append(args, "0")[3], 10, 16)
	if errors.Join(badFrom, badTo, badPort) != nil {
		return cli.Usage(fmt.Errorf("%q: want two addresses, a protocol, and a port up to 65535", strings.Join(args, " ")))
	}
	v, err := ctl.Judge.Ask(cmd.Context(), client, overlay.Flow{From: from, To: to, Protocol: args[2], Port: uint16(port)})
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
