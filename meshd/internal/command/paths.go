package command

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// paths holds the flags that locate the configuration, the state and the control socket. A command registers the flags
// that it needs with addState and addRun. The fields of the other flags stay empty.
type paths struct {
	config string // empty means the default file, if it exists
	state  string // empty means the state directory of the configuration
	run    string // the directory of the control socket

	dir string // the state directory that load chose
}

const configUsage = "configuration `FILE` (default " + conf.DefaultFile + " if it exists; without root ~/.config/meshd/meshd.yaml)"

// addState adds the flags --config and --state to cmd.
func (p *paths) addState(cmd *cobra.Command) {
	cmd.Flags().StringVar(&p.config, "config", "", configUsage)
	cmd.Flags().StringVar(&p.state, "state", "", "state `DIR` with keys and certificate (default "+conf.DefaultState+"; without root ~/.local/state/meshd)")
}

// addRun adds the flag --run to cmd.
func (p *paths) addRun(cmd *cobra.Command) {
	cmd.Flags().StringVar(&p.run, "run", defaultLocations().run, "run `DIR` with the control socket; without root ~/.local/state/meshd/run")
	cmd.Flags().Lookup("run").DefValue = ctl.DefaultDir // one help text for all users
}

// load reads the configuration, applies --state to it, and records the state directory in p.dir.
// Without --config and without the default file, it returns the default configuration.
func (p *paths) load() (*conf.Config, error) {
	if p.config == stdio {
		return nil, cli.Usage(errors.New("--config -: want a file, because the daemon reads it again at every reload; meshd check - reads standard input"))
	}
	defaults := defaultLocations()
	c, err := conf.LoadWithState(cmp.Or(p.config, defaults.config), defaults.state)
	if p.config == "" && errors.Is(err, os.ErrNotExist) {
		c, err = conf.Default(), nil
		c.State = defaults.state
		// A state in the user's home implies an unprivileged user, who cannot create a TUN interface. Such a user gets the
		// userspace network stack. A user with CAP_NET_ADMIN gives --state or --config.
		if defaults != systemLocations && p.state == "" {
			c.Device = core.DeviceNetstack
		}
	}
	if err != nil {
		return nil, explain(err, p)
	}
	if p.state != "" {
		if c.State, err = filepath.Abs(p.state); err != nil {
			return nil, err
		}
	}
	p.dir = c.State
	return c, nil
}

// client is a client of the daemon of this host.
func (p *paths) client() *ctl.Client { return ctl.NewClient(p.run) }

// flags returns the non-default --config and --state, each after a space, for a suggested
// command.
func (p *paths) flags() string {
	var b strings.Builder
	if p.config != "" {
		b.WriteString(" --config " + textfmt.ShellWord(p.config))
	}
	if p.state != "" {
		b.WriteString(" --state " + textfmt.ShellWord(p.state))
	}
	return b.String()
}

// runFlag returns the --run flag if the run directory is not the default.
func runFlag(p *paths) string {
	if p.run == "" || p.run == defaultLocations().run {
		return ""
	}
	return " --run " + textfmt.ShellWord(p.run)
}

// daemon returns a client of the running daemon. It returns nil and no error if no daemon runs, or if the daemon uses
// another state directory than --state names.
func (p *paths) daemon(ctx context.Context) (*ctl.Client, error) {
	client := p.client()
	about, err := client.About(ctx)
	switch {
	case errors.Is(err, ctl.ErrNotRunning):
		return nil, nil // no daemon runs
	case err != nil:
		return nil, err
	case p.state != "" && !sameDir(p.state, about.State):
		return nil, nil // the daemon belongs to another gateway
	}
	return client, nil
}

// sameDir reports whether two paths are one directory. If a path cannot be examined, sameDir compares the names, and b
// must then be absolute.
func sameDir(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	if errA == nil && errB == nil {
		return os.SameFile(infoA, infoB)
	}
	a, errA = filepath.Abs(a)
	return errA == nil && a == filepath.Clean(b)
}
