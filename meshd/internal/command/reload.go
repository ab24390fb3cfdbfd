package command

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func newReload() *cobra.Command {
	return querying(&cobra.Command{
		Use: "reload", Short: "Apply the configuration file to the running gateway", Args: cobra.NoArgs,
		Long: `Reload makes the daemon read its configuration again, as SIGHUP does, and waits for the result. If
the file has an error, nothing changes and the exit code is 1. It names the changed keys that take
effect only at the next start.`,
		Example: "  meshd check && meshd reload",
	}, func(cmd *cobra.Command, p *paths, _ []string) (ctl.Reloaded, error) {
		changes := pendingMeshChanges(cmd.Context(), p.client())
		result, err := ctl.Reload.Do(cmd.Context(), p.client(), ctl.None{})
		if err == nil {
			printWarnings(cmd.ErrOrStderr(), changes, false)
		}
		if _, refused := errors.AsType[*ctl.Error](err); refused {
			err = fmt.Errorf("%w\nthe previous configuration stays in effect", err)
		}
		return result, err
	}, func(w io.Writer, r ctl.Reloaded, colour bool) {
		fmt.Fprintln(w, "reloaded", cmp.Or(printable(r.File), "the defaults: the daemon has no configuration file"))
		if len(r.Restart) > 0 {
			printLines(w, []string{"changes of " + strings.Join(r.Restart, ", ") + " take effect at the next start: " + ctl.RestartCommand}, colour)
		}
	})
}
