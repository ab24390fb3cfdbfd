package command

import (
	"cmp"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// software is the name and version of this program, as peers and clients of its daemon see them.
func software() string { return "meshd " + cmp.Or(version.Current().Version, "(unknown version)") }

// versions is the output of meshd version.
type versions struct {
	Version  int        `json:"version"`
	Software string     `json:"software"`
	Commit   string     `json:"commit,omitempty"`
	Date     string     `json:"date,omitempty"`
	Daemon   *ctl.About `json:"daemon,omitempty"`
}

func newVersion() *cobra.Command {
	return querying(&cobra.Command{
		Use: "version", Short: "Show the versions of this program and of the running daemon", Args: cobra.NoArgs,
	}, func(cmd *cobra.Command, p *paths, _ []string) (versions, error) {
		build := version.Current()
		v := versions{Version: ctl.Version, Software: software(), Commit: build.Commit, Date: build.Date}
		if client := p.client(); client.HasSocket() {
			if about, err := client.About(cmd.Context()); err == nil { // the version of the program needs no daemon
				v.Daemon = &about
			}
		}
		return v, nil
	}, func(w io.Writer, v versions, colour bool) {
		fmt.Fprintln(w, "meshd version", version.String())
		if v.Daemon != nil {
			fmt.Fprintf(w, "daemon: %s, process %d\n", printable(v.Daemon.Software), v.Daemon.PID)
			printWarningBlock(w, versionWarnings(*v.Daemon), colour)
		}
	})
}

// versionWarnings returns a warning if the daemon has another version than this program.
func versionWarnings(daemon ctl.About) []string {
	if warning := daemon.Mismatch(software()); warning != "" {
		return []string{warning}
	}
	return nil
}
