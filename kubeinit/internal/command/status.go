package command

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/status"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/report"
)

func newStatus() *cobra.Command {
	var (
		file   string
		asJSON bool
		ignore []string
	)
	cmd := &cobra.Command{
		Use:   "status [-f FILE]",
		Short: "Check the health of a cluster",
		Long: `Status shows the nodes and the etcd members. It checks the control-plane components, etcd's alarms and size, all
certificates, the backups, the services of the hosts, the gateways, the add-ons, the pod network and DNS, and prints
each finding with a fix. It changes nothing. Errors give exit code 3; warnings do not.`,
		Example: "  kubeinit status -f cluster.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cluster.Status(cmd.Context(), console(cmd), file, ignore, func(s status.Cluster) error {
				if asJSON {
					if err := textfmt.PrintJSON(cmd.OutOrStdout(), s); err != nil {
						return err
					}
				} else {
					printStatus(cmd, s)
				}
				return reportFindings(cmd, s)
			})
		},
	}
	addInventory(cmd, &file)
	cmd.Flags().StringSliceVar(&ignore, "ignore", nil, "treat the error `FINDING-ID` as a warning; may be repeated")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// reportFindings prints the findings that are warnings. It returns the findings that are errors, each with its fix, as
// one error that gives exit code 3.
func reportFindings(cmd *cobra.Command, s status.Cluster) error {
	var errs []error
	for _, f := range s.Findings {
		text := fmt.Sprintf("%s [%s]", report.New(f.Text), f.ID)
		if f.Severity == preflight.SeverityError {
			errs = append(errs, cli.Hint(errors.New(text), f.Fix))
		} else {
			console(cmd).Warn(text + "; " + f.Fix)
		}
	}
	return cli.Faults(errors.Join(errs...))
}

// printStatus prints tables of the nodes, the etcd members, the mesh certificates and the backups, and then the steps that the
// operator still has to do by hand.
//
// Nodes and etcd members supply some of the text, and must not be able to send escape sequences to the terminal.
// report.New and orDash therefore replace control characters.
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
		apiLatency, expiry := "–", "–"
		if n.Endpoint > 0 { // the API's response time from this node; 0 if there is no measurement
			apiLatency = n.Endpoint.Round(time.Millisecond).String()
		}
		if !n.Certificate.IsZero() {
			expiry = validUntil(n.Certificate)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", report.New(n.Name), state, orDash(n.Address), orDash(n.Kubelet), apiLatency, expiry)
	}
	fmt.Fprintln(w, "\nETCD MEMBER\tID\tROLE\tDATABASE")
	for _, m := range s.Members {
		role := "voter"
		if m.Learner {
			role = "learner"
		}
		size := "no answer"
		if m.Answers {
			size = fmt.Sprintf("%d of %d MiB", m.Size>>20, m.Quota>>20)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", report.New(m.Name), report.New(m.ID), role, size)
	}
	if !s.MeshCertificate.IsZero() {
		fmt.Fprintln(w, "\nMESH ISSUERS\tMESH CERTIFICATES")
		fmt.Fprintf(w, "%s\t%s\n", orDash(strings.Join(s.MeshIssuers, ", ")), validUntil(s.MeshCertificate))
	}
	fmt.Fprintln(w, "\nLAST BACKUP ON\tAGE\tFILE")
	for _, b := range s.Backups {
		age := max(0, time.Since(b.Saved))
		fmt.Fprintf(w, "%s\t%dh %02dm\t%s\n", cmp.Or(b.Host, "this workstation"), int(age.Hours()), int(age.Minutes())%60, report.New(b.File))
	}
	if len(s.Backups) == 0 {
		fmt.Fprintln(w, "none found\t–\tkubeinit apply saves one")
	}
	_ = w.Flush() // package cli reports write errors
	for _, h := range s.Manual {
		fmt.Fprintf(cmd.OutOrStdout(), "\n%s\n%s\n", cluster.ManualStepsTitle(h), h.Text)
	}
}

// validUntil formats the expiry date of a certificate, with the number of days that are left.
func validUntil(end time.Time) string {
	return fmt.Sprintf("until %s (%d days)", end.Format(time.DateOnly), int(time.Until(end).Hours()/24))
}
