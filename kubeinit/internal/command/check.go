package command

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
)

func newCheck() *cobra.Command {
	var (
		file, firewallKind string
		asJSON             bool
	)
	cmd := &cobra.Command{
		Use:   "check [-f FILE]",
		Short: "Run preflight checks on hosts and the network",
		Long: `Check changes nothing. It gathers facts from every host and has the hosts probe the paths between them: ports,
latency, loss, MTU and clock skew. It prints a matrix by site, and the cause and fix of each finding. An
unreachable host is a finding; the other hosts are still checked.
Exit code 3 means that at least one finding is an error.

With --firewall it only prints the firewall rules that the cluster needs. It then contacts no host, unless the
inventory omits podSupernet, which the control planes of an existing cluster know.`,
		Example: `  kubeinit check -f cluster.yaml
  kubeinit check -f cluster.yaml --firewall ufw`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			std := cli.StdOf(cmd)
			inv, err := cluster.ReadInventory(file)
			wantsJSONReport := asJSON && firewallKind == ""
			if faults, ok := errors.AsType[inventory.Faults](err); ok && wantsJSONReport {
				// An invalid inventory also gives a JSON report, whose findings are the faults of the inventory.
				r := preflight.Report{Version: preflight.ReportVersion}
				return errors.Join(preflight.RenderJSON(std.Out, &r, preflight.InventoryFindings(faults)), err)
			}
			if err != nil {
				return err
			}
			if firewallKind != "" {
				if err := cluster.FindPodSupernet(cmd.Context(), console(cmd), file, inv); err != nil {
					return err
				}
				return printRules(std.Out, inv, firewall.Kind(firewallKind))
			}
			return cluster.Check(cmd.Context(), console(cmd), file, inv, func(r *preflight.Report, more []preflight.Finding) error {
				return printFindings(std.Out, inv, r, more, asJSON)
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().StringVar(&firewallKind, "firewall", "", "print rules for `KIND`: nft, ufw, firewalld or vyos")
	return cmd
}

// printRules prints the firewall rules that the cluster needs, for one kind of firewall.
func printRules(out io.Writer, inv *inventory.Inventory, kind firewall.Kind) error {
	rules, err := firewall.Render(inv, kind)
	if err != nil {
		return cli.Usage(fmt.Errorf("--%w", err))
	}
	fmt.Fprint(out, rules)
	return nil
}

// printFindings prints a preflight report with its findings, and fails if any finding is an error. more has the findings of
// the checks outside package preflight, such as the check of the bundle.
func printFindings(out io.Writer, inv *inventory.Inventory, r *preflight.Report, more []preflight.Finding, asJSON bool) error {
	findings := append(more, preflight.Findings(r, inv)...)
	var err error
	if asJSON {
		err = preflight.RenderJSON(out, r, findings)
	} else {
		err = preflight.Render(out, r, inv, findings, cli.IsTerminal(out))
	}
	if err != nil {
		return err
	}
	count := 0
	for _, f := range findings {
		if f.Severity == preflight.SeverityError {
			count++
		}
	}
	if count > 0 {
		return cli.Faults(fmt.Errorf("preflight errors that keep the cluster from working: %d", count))
	}
	return nil
}
