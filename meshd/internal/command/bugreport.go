package command

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/meshd/internal/bugreport"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/doctor"
)

// bugreportResult is the output of meshd bugreport. It describes the archive.
type bugreportResult struct {
	File       string   `json:"file"`
	Anonymised bool     `json:"anonymised"`
	Contents   []string `json:"contents"`
	Missing    []string `json:"missing,omitempty"` // what could not be collected, and why
}

func newBugreport() *cobra.Command {
	var (
		p           paths
		output, log string
		anonymise   bool
	)
	cmd := &cobra.Command{
		Use:   "bugreport",
		Short: "Write an archive for a bug report, without secrets",
		Long: `Bugreport writes a .tar.gz with the version, the result of meshd doctor, the status, the audit log, the
ACL, the configuration, the end of the log, and the host's addresses, routes and firewall rules. It sends
nothing, and also works while meshd is not running.

It copies no key file, leaves out the comments of the configuration and the ACL, and replaces whatever
looks like a key, a ticket or a password. With --anonymise it also replaces names, IDs and addresses,
each by the same pseudonym in all files; addresses of one subnet stay in one subnet.`,
		Example: "  meshd bugreport --anonymise",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			result := bugreportResult{File: cmp.Or(output, time.Now().UTC().Format("meshd-bugreport-20060102-150405.tar.gz")), Anonymised: anonymise}
			if result.File == stdio && (wantsJSON(cmd) || cli.IsTerminal(cmd.OutOrStdout())) {
				return cli.Usage(errors.New("-o - writes the archive to standard output: redirect that, and leave out --json"))
			}
			report, err := collectBugreport(cmd, &p, log)
			if err != nil {
				return explain(err, &p)
			}
			var archive bytes.Buffer
			if err := report.Write(&archive, anonymise); err != nil {
				return err
			}
			if result.File == stdio {
				_, err := archive.WriteTo(cmd.OutOrStdout())
				return err
			}
			if err := outfile.Create(result.File, archive.Bytes(), 0o600); err != nil {
				return cli.Hint(err, "name a new file in a writable directory with -o FILE")
			}
			result.Contents, result.Missing = report.FileNames(), report.Missing()
			return printResult(cmd, result, printBugreport)
		},
	}
	cmd.Flags().StringVarP(&output, "output", "o", "", "`FILE` to create; - is standard output (default meshd-bugreport-TIME.tar.gz)")
	cmd.Flags().StringVar(&log, "log", "", "`FILE` with the daemon's log (default: journalctl -u meshd)")
	cmd.Flags().BoolVar(&anonymise, "anonymise", false, "replace names, IDs and addresses")
	cmd.Flags().BoolVar(&anonymise, "anonymize", false, "")
	cmd.Flags().Lookup("anonymize").Hidden = true
	p.addState(cmd)
	p.addRun(cmd)
	return withJSON(cmd)
}

// collectBugreport gathers the parts of a bug report. It fails only if a log file cannot be read, or if the command is
// interrupted. Other failures go into the report, because they may be the very problem that the user reports.
func collectBugreport(cmd *cobra.Command, p *paths, log string) (*bugreport.Report, error) {
	ctx, r := cmd.Context(), bugreport.New()
	if log == stdio {
		text, err := cli.AwaitInput(cmd, bugreport.ReadText)
		if err != nil {
			return nil, err
		}
		r.AddText("log.txt", text, nil)
	} else if err := r.AddLog(ctx, log); err != nil {
		return nil, err
	}
	r.AddText("version.txt", "meshd "+version.String()+"\n", nil)
	diagnosis, err := examine(ctx, p, ctl.DiagnoseRequest{})
	r.AddJSON("doctor.json", diagnosis, err)
	// A running daemon knows its own paths and its live state. Without a daemon, the report has the stored state.
	config := p.config
	state := cmp.Or(p.dir, p.state, defaultLocations().state)
	if diagnosis.Running {
		client := p.client()
		about, err := client.About(ctx)
		r.AddJSON("about.json", about, err)
		config = cmp.Or(config, about.Config)
		state = cmp.Or(about.State, state)
		status, err := client.Status(ctx)
		r.AddJSON("status.json", status, err)
		audit, err := ctl.GetAudit.Do(ctx, client, ctl.AuditRequest{})
		r.AddJSON("events.json", audit, err)
		policy, err := ctl.Policy.Do(ctx, client, ctl.None{})
		r.AddPolicy(policy.Text, err)
	} else if status, err := doctor.StoredStatus(ctx, state); err == nil {
		r.AddJSON("status-stored.json", status, nil)
	} else {
		r.AddText("status-stored.json", "", err)
	}
	// A missing default file is normal, and is left out. A file that the user or the daemon has named is always tried.
	if _, err := os.Stat(defaultLocations().config); config != "" || err == nil {
		r.AddConfig(cmp.Or(config, defaultLocations().config))
	}
	r.AddListing("state.txt", state)
	r.AddHost(ctx)
	return r, ctx.Err()
}

func printBugreport(w io.Writer, result bugreportResult, colour bool) {
	fmt.Fprintf(w, "wrote %s: %s, no keys or tickets\n", result.File, textfmt.Count(len(result.Contents), "file"))
	if !result.Anonymised {
		fmt.Fprintln(w, "it has the names and addresses of the mesh; --anonymise replaces them")
	}
	for _, text := range result.Missing {
		fmt.Fprintf(w, "%s %s\n", textfmt.Paint(colour, dim, "missing:"), wrapped(w, "missing: ", printable(text)))
	}
	fmt.Fprintf(w, "next: read it before you share it: tar -xOf %s | less\n", textfmt.ShellWord(result.File))
}
