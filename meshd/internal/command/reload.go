package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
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
		warnings := reloadWarnings(cmd.Context(), p.client())
		result, err := ctl.Reload.Do(cmd.Context(), p.client(), ctl.None{})
		if err == nil {
			printWarnings(cmd.ErrOrStderr(), warnings, false)
		}
		if _, refused := errors.AsType[*ctl.Error](err); refused {
			err = fmt.Errorf("%w\nthe previous configuration stays in effect", err)
		}
		return result, err
	}, func(w io.Writer, r ctl.Reloaded, colour bool) {
		fmt.Fprintln(w, "reloaded", cmp.Or(printable(r.File), "the defaults: the daemon has no configuration file"))
		if len(r.Restart) > 0 {
			warning := "changes of " + strings.Join(r.Restart, ", ") + " take effect at the next start: " + ctl.RestartCommand
			printWarningBlock(w, []string{warning}, colour)
		}
	})
}

// reloadWarnings reads the configuration file of the daemon. It returns the errors that a reload tolerates, and what the
// reload changes for the clients of OpenVPN servers.
func reloadWarnings(ctx context.Context, client *ctl.Client) []string {
	about, err := client.About(ctx)
	if err != nil || about.Config == "" {
		return nil
	}
	c, err := conf.LoadWithState(about.Config, about.State)
	if err != nil { // the reload reports it
		return nil
	}
	return append(toleratedErrors(c), meshRouteChanges(ctx, client, c)...)
}
