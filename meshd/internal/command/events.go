package command

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func newEvents() *cobra.Command {
	var since string
	cmd := querying(&cobra.Command{
		Use: "events", Short: "Show the audit log: tickets, joins, revocations and other security events", Args: cobra.NoArgs,
		Example: "  meshd events --since 7d",
	}, func(cmd *cobra.Command, p *paths, _ []string) (ctl.Audit, error) {
		from, err := parseSince(since)
		if err != nil {
			return ctl.Audit{}, err
		}
		return ctl.GetAudit.Do(cmd.Context(), p.client(), ctl.AuditRequest{Since: from})
	}, printAudit)
	cmd.Flags().StringVar(&since, "since", "", "show events since `TIME`: an age such as 24h or 7d, or a date such as 2026-12-24 (default: all)")
	return cmd
}

func printAudit(w io.Writer, audit ctl.Audit, colour bool) {
	t := new(table)
	t.head("WHEN", "WHAT", "GATEWAY", "WHY")
	for _, e := range audit.Events {
		if e.Prefix.IsValid() {
			e.Text = e.Prefix.String() + ": " + e.Text
		}
		t.add(text(e.Time.Local().Format(time.DateTime)), text(string(e.Kind)), text(e.Gateway), text(e.Text))
	}
	t.print(w, colour)
}

// parseSince parses the value of --since: an age, a date or a time. An empty value gives the zero time, which means all events.
func parseSince(word string) (time.Time, error) {
	if age, err := textfmt.ParseDuration(word); err == nil {
		return time.Now().Add(-age.Abs()), nil
	}
	for _, layout := range []string{time.DateOnly, time.DateTime, time.RFC3339} {
		if t, err := time.ParseInLocation(layout, word, time.Local); err == nil || word == "" {
			return t, nil
		}
	}
	return time.Time{}, cli.Usage(fmt.Errorf("--since %q: want an age such as 24h or 7d, or a time such as 2026-12-24", word))
}
