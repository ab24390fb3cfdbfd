package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

// paths holds the flags that locate the configuration, the state and the control socket. A
// command has those that it registered.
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
		// A state in the user's home implies an unprivileged user. A user with CAP_NET_ADMIN gives --state or --config.
		if defaults != systemLocations && p.state == "" {
			c.Device = overlay.DeviceNetstack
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

// parsePrefixes reads the arguments of --prefix, and reports all invalid ones as a usage
// error.
func parsePrefixes(words []string) ([]netip.Prefix, error) {
	var errs usageErrors
	prefixes := readPrefixes(&errs, "--prefix ", words)
	return prefixes, errs.usage()
}

// readPrefixes reads prefixes, and adds the invalid ones to errs. label precedes each prefix in the messages.
func readPrefixes(errs *usageErrors, label string, words []string) []netip.Prefix {
	var out []netip.Prefix
	for _, word := range words {
		prefix, err := netip.ParsePrefix(strings.TrimSpace(word))
		switch {
		case err != nil:
			errs.add("%s%q: want a prefix, such as 192.168.10.0/24", label, word)
			continue
		case prefix.Addr().Is4In6():
			errs.add("%s%v: want the IPv4 prefix, not its IPv6 form", label, prefix)
			continue
		case prefix != prefix.Masked():
			errs.add("%s%v has host bits; want %v", label, prefix, prefix.Masked())
			continue
		}
		for _, other := range out {
			if other.Overlaps(prefix) {
				errs.add("%s%v overlaps %s%v; want prefixes that do not overlap", label, prefix, label, other)
			}
		}
		out = append(out, prefix)
	}
	return out
}

// usageErrors collects mistakes on a command line.
type usageErrors []string

func (f *usageErrors) add(format string, args ...any) { *f = append(*f, fmt.Sprintf(format, args...)) }

// usage returns nil, or an error with a line for each mistake.
func (f usageErrors) usage() error {
	if len(f) == 0 {
		return nil
	}
	return cli.Usage(fmt.Errorf("%s", strings.Join(f, "\n")))
}

// require marks flags of cmd as required. An unknown name is a programming error.
func require(cmd *cobra.Command, flags ...string) {
	for _, name := range flags {
		if err := cmd.MarkFlagRequired(name); err != nil {
			panic(err)
		}
	}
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

// sameDir reports whether two paths are one directory.
func sameDir(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	if errA == nil && errB == nil {
		return os.SameFile(infoA, infoB)
	}
	a, errA = filepath.Abs(a)
	return errA == nil && a == filepath.Clean(b)
}
