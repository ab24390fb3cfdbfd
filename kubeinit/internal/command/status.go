package command

import (
	"errors"
	"fmt"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/cluster"
	"github.com/planetmesh/planetmesh/kubeinit/internal/report"
	"github.com/planetmesh/planetmesh/kubeinit/internal/status"
)

func newStatus() *cobra.Command {
	var (
		file   string
		asJSON bool
	)
	cmd := &cobra.Command{
		Use:   "status -f FILE",
		Short: "Show nodes, etcd members, the API endpoint and certificate expiry",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cluster.Status(cmd.Context(), console(cmd), file, func(s status.Cluster) error {
				if asJSON {
					if err := printJSON(cmd.OutOrStdout(), s); err != nil {
						return err
					}
				} else {
					printStatus(cmd, s)
				}
				var findings []error
				for _, f := range s.Findings() {
					findings = append(findings, errors.New(f))
				}
				return cli.Faults(errors.Join(findings...))
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// printStatus prints the state of a cluster. Nodes and etcd members supply some of the text, so control characters
// are replaced.
func printStatus(cmd *cobra.Command, s status.Cluster) {
	w := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "NODE\tSTATE\tADDRESS\tKUBELET\tAPI\tCERTIFICATES")
	for _, n := range s.Nodes {
		state := "ready"
		switch {
		case !n.Joined:
			state = "absent"
		case !n.Ready:
			state = "not ready"
		}
		if n.Lent {
			state += ", lent"
		}
		api, end := "–", "–"
		if n.Endpoint > 0 {
			api = n.Endpoint.Round(time.Millisecond).String()
		}
		if !n.Certificate.IsZero() {
			end = fmt.Sprintf("until %s (%d days)", n.Certificate.Format(time.DateOnly), int(time.Until(n.Certificate).Hours()/24))
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", report.New(n.Name), state, orDash(n.Address), orDash(n.Kubelet), api, end)
	}
	fmt.Fprintln(w, "\nETCD MEMBER\tID\tROLE")
	for _, m := range s.Members {
		role := "voter"
		if m.Learner {
			role = "learner"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\n", report.New(m.Name), report.New(m.ID), role)
	}
	_ = w.Flush() // package cli reports write errors
	for _, h := range s.Manual {
		fmt.Fprintf(cmd.OutOrStdout(), "\n%s\n%s\n", cluster.ManualStepsTitle(h), h.Text)
	}
}
