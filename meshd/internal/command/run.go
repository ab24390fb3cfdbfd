package command

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/daemon"
	"github.com/planetmesh/planetmesh/meshd/internal/systemd"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func newRun() *cobra.Command {
	var (
		p     paths
		flags runFlags
	)
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Run the gateway in the foreground",
		Long: `Run starts the gateway of this machine and stays in the foreground. It logs to standard error.

If MESHD_TICKET holds a ticket, or MESHD_TICKET_FILE names a file with one, it first joins as meshd join
does, unless the state directory has a gateway.

SIGTERM and SIGINT stop it. Packets for other sites are then rejected, instead of leaving unencrypted by the
default route, until it runs again or you run meshd cleanup. SIGUSR2 stops it for a restart. Under systemd
(meshd unit) the next process then takes over interface and sockets.

SIGHUP reloads the configuration: announced and
accepted prefixes, attached routers and the log level change at once; an invalid file changes nothing.
A reload keeps the route sets (meshd routeset).

With device netstack it needs no root and creates no interface. Programs then reach the mesh through its
SOCKS5 and HTTP proxy or through forwarded ports. That device is the default on macOS and Windows, and for
an ordinary user without --state and without a configuration.`,
		Example: "  meshd run --proxy 1080 &\n  curl --proxy socks5h://127.0.0.1:1080 http://zurich/",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// On a restart, systemd holds the interface of the previous process for this process. Connect takes that
			// interface over. It comes first, because systemd must not keep the interface of a gateway that fails to start.
			service := systemd.Connect()
			defer service.Close()
			c, err := flags.load(p)
			if err != nil {
				return err
			}
			if c.Device == core.DeviceTUN && c.Datapath != core.DatapathWireGuardGo && os.Getenv("GOGC") == "" {
				ctx, stop := context.WithCancel(cmd.Context())
				defer stop()
				go paceCollector(ctx) // ends with ctx
			}
			p.dir = c.State // for the hints; flags.load has only set it in a copy of p
			if err := joinFromEnvironment(cmd, &p, c); err != nil {
				return err
			}
			if c.File == "" { // the join may have made this gateway a leaf, which has another default device
				if c, err = flags.load(p); err != nil {
					return err
				}
			}
			return explain(runDaemon(cmd.Context(), service, p, flags, c, cmd.ErrOrStderr()), &p)
		},
	}
	cmd.Flags().StringVar(&flags.device, "device", "", "tun, netstack (needs no root) or none")
	cmd.Flags().StringVar(&flags.proxy, "proxy", "", "`[ADDRESS:]PORT` of a SOCKS5 and HTTP proxy into the mesh, on loopback by default; needs device netstack")
	cmd.Flags().StringVar(&flags.datapath, "datapath", "", "WireGuard implementation: auto, kernel, userspace or wireguard-go (default userspace)")
	cmd.Flags().Uint16Var(&flags.relayTLS, "relay-tls", 0, "TCP `PORT` on which to accept gateways whose UDP is blocked, usually 443 (default none)")
	cmd.Flags().StringVar(&flags.metrics, "metrics", "", "serve Prometheus metrics and the status page at `PORT` on loopback, or at overlay:PORT (default off)")
	cmd.Flags().StringVar(&flags.level, "log-level", "", "debug, info, warn or error (default info)")
	cmd.Flags().StringVar(&flags.format, "log-format", "", "text or json (default text)")
	p.addState(cmd)
	p.addRun(cmd)
	return cmd
}

// runDaemon connects the daemon to the flags and signals of the process, and runs it.
func runDaemon(ctx context.Context, service *systemd.Service, p paths, flags runFlags, c *conf.Config, log io.Writer) error {
	reload := make(chan os.Signal, 1)
	signal.Notify(reload, syscall.SIGHUP) // before the start, or SIGHUP would kill a daemon that is starting
	defer signal.Stop(reload)
	restart := make(chan os.Signal, 1)
	notifyRestart(restart)
	defer signal.Stop(restart)

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // ends with ctx
		select {
		case <-restart:
			cancel(daemon.ErrRestart)
		case <-ctx.Done():
		}
	}()
	return daemon.New(daemon.Config{
		Initial:  c,
		Load:     func() (*conf.Config, error) { return flags.load(p) },
		Store:    core.OpenDir(c.State),
		RunDir:   p.run,
		Software: software(),
		Hint:     func(err error) string { return hintFor(err, &p) },
		Log:      log,
		Service:  service,
	}).Run(ctx, reload)
}

// runFlags override the configuration.
type runFlags struct {
	device, proxy, metrics  string
	datapath, level, format string
	relayTLS                uint16
}

// load reads the configuration and applies all flags to it. p is a copy, because loading
// writes to it while the control socket reads the original for its hints.
func (f runFlags) load(p paths) (*conf.Config, error) {
	c, err := p.load()
	if err != nil {
		return nil, err
	}
	// A leaf has no TUN interface, so its default device is netstack, the userspace network stack.
	if c.File == "" && f.device == "" {
		if member, _ := core.Existing(core.OpenDir(c.State)); member.Leaf {
			c.Device = core.DeviceNetstack
		}
	}
	return c, f.apply(c)
}

// applyDevice applies --device and --proxy.
func (f runFlags) applyDevice(c *conf.Config) (err error) {
	switch device := core.DeviceKind(f.device); {
	case device == "" || device == c.Device: // the configured device stays
	case device != core.DeviceTUN && device != core.DeviceNetstack && device != core.DeviceNone:
		return cli.Usage(fmt.Errorf("--device %q; want tun, netstack or none", f.device))
	case len(c.OpenVPN)+len(c.WireGuard) > 0 || !c.Proxies.IsZero(): // these keys were validated for the configured device
		return cli.Usage(fmt.Errorf("--device %s: %s has keys that need device: %s", device, c.File, c.Device))
	default:
		c.Device = device
	}
	if f.proxy == "" {
		return nil
	}
	if c.Proxies.Listen, err = conf.ParseListen(f.proxy); err != nil {
		return cli.Usage(fmt.Errorf("--proxy %q; want %s", f.proxy, conf.WantListen))
	}
	if c.Device != core.DeviceNetstack {
		return cli.Usage(fmt.Errorf("--proxy does not work with device %s; add --device netstack", c.Device))
	}
	return nil
}

// applyMetrics applies --metrics, after applyDevice.
func (f runFlags) applyMetrics(c *conf.Config) (err error) {
	if f.metrics != "" {
		if c.Metrics, err = conf.ParseMetrics(f.metrics); err != nil {
			return cli.Usage(fmt.Errorf("--metrics %q; want %s", f.metrics, conf.WantMetrics))
		}
	}
	if c.Metrics.OnOverlay() && c.Device == core.DeviceNone {
		return cli.Usage(fmt.Errorf("metrics %v: there is no overlay address with device none; use --metrics %d", c.Metrics, c.Metrics.Port))
	}
	return nil
}

// apply overrides the configuration with each flag that is set.
func (f runFlags) apply(c *conf.Config) error {
	if err := cmp.Or(f.applyDevice(c), f.applyMetrics(c)); err != nil {
		return err
	}
	switch path := core.Datapath(f.datapath); path {
	case "": // the flag is not set
	case core.DatapathAuto, core.DatapathKernel, core.DatapathUserspace, core.DatapathWireGuardGo:
		c.Datapath = path
	default:
		return cli.Usage(fmt.Errorf("--datapath %q; want auto, kernel, userspace or wireguard-go", f.datapath))
	}
	c.Relaying.TLS = cmp.Or(f.relayTLS, c.Relaying.TLS)
	l := &c.Log
	if f.level != "" {
		level, err := conf.ParseLevel(f.level)
		if err != nil {
			return cli.Usage(fmt.Errorf("--log-level %q; want debug, info, warn or error", f.level))
		}
		l.Level = level
	}
	switch conf.LogFormat(f.format) {
	case "": // the flag is not set
	case conf.LogText, conf.LogJSON:
		l.Format = conf.LogFormat(f.format)
	default:
		return cli.Usage(fmt.Errorf("--log-format %q; want text or json", f.format))
	}
	return nil
}
