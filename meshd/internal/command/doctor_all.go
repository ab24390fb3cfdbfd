package command

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// withAllGateways adds --all to meshd doctor. With that flag, the command runs no local checks, and prints the findings
// that the daemon collects from the gateways of this organisation. A warning or a gateway that is down gives exit code 3.
func withAllGateways(p *paths, cmd *cobra.Command) *cobra.Command {
	all := cmd.Flags().Bool("all", false, "show the findings and the version of every gateway of this organisation")
	runLocally := cmd.RunE
	for _, name := range []string{"to", "port", "from", "udp"} {
		cmd.MarkFlagsMutuallyExclusive("all", name)
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !*all {
			return runLocally(cmd, args)
		}
		found, err := ctl.GetFindings.Do(cmd.Context(), p.client(), ctl.None{})
		if err != nil {
			return explain(err, p)
		}
		isHealthy := func(g core.GatewayFindings) bool { return !g.Down && len(warningChecks(g)) == 0 }
		faulty := slices.DeleteFunc(slices.Clone(found.Gateways), isHealthy)
		if err := printResult(cmd, found, printAllFindings); err != nil || len(faulty) == 0 {
			return err
		}
		return cli.Faults(errors.New("problems found at " + textfmt.Count(len(faulty), "gateway")))
	}
	return cmd
}

// warningChecks returns the names of the checks that warn, sorted.
func warningChecks(g core.GatewayFindings) (checks []string) {
	for _, f := range g.Findings {
		if !f.Note {
			checks = append(checks, f.Check.String())
		}
	}
	slices.Sort(checks)
	return slices.Compact(checks)
}

// printAllFindings prints a line for each gateway, and then each warning once, with the gateways that have it.
func printAllFindings(w io.Writer, all ctl.Findings, colour bool) {
	t := new(table)
	t.head("SITE", "GATEWAY", "SOFTWARE", "WARNINGS")
	var warnings []core.Finding
	gatewaysWith := make(map[core.Finding][]string)
	for _, g := range all.Gateways {
		state := styled("none", good)
		switch checks := warningChecks(g); {
		case g.Down:
			state = styled(g.Unknown, bad)
		case g.Unknown != "":
			state = styled("unknown: "+g.Unknown, dim)
		case len(checks) > 0:
			state = styled(strings.Join(checks, ", "), poor)
		}
		t.add(text(g.Site), text(g.Gateway), text(cmp.Or(g.Software, "unknown")), state)
		for _, f := range g.Findings {
			gatewaysWith[f] = append(gatewaysWith[f], g.Gateway)
			isFirst := len(gatewaysWith[f]) == 1
			if isFirst && !f.Note {
				warnings = append(warnings, f)
			}
		}
	}
	t.print(w, colour)
	if len(warnings) == 0 {
		return
	}
	// Each warning names all gateways that have it, and suggests meshd doctor on the first of them for the details.
	fmt.Fprintln(w)
	for _, f := range warnings {
		gateways := gatewaysWith[f]
		f.Command = "meshd doctor"
		f.Host = gateways[0]
		printFinding(w, f.Check.String()+" at "+abbreviate(gateways), f, colour)
	}
}

// peerWarnings returns the line of meshd status about the other gateways that have warnings, or none.
func peerWarnings(s ctl.Status) []string {
	names := gatewayNames(filterPeers(s, func(p core.PeerStatus) bool { return p.HasWarnings }))
	if len(names) == 0 {
		return nil
	}
	return []string{"there are warnings at " + abbreviate(names) + "; to see them: meshd doctor --all"}
}
