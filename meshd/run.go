package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay"
)

// gcPercent is how much garbage may gather. Most of the heap is room for the longest packets,
// which is never touched and takes no memory; as much garbage would. Packets make none.
const gcPercent = 15

func newRun() *cobra.Command {
	var (
		p     places
		flags runFlags
	)
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Run the gateway, in the foreground",
		Long: `Run starts the gateway of this machine and stays in the foreground. It logs to standard error.

SIGTERM and SIGINT stop it and hand the host back as it was found. SIGUSR2 stops it for a restart:
until it runs again, packets for other sites are unreachable instead of leaving in clear by the
default route (systemd sends it with RestartKillSignal=SIGUSR2). SIGHUP reads the configuration
again: announced and accepted prefixes, attached routers and the log level change at once, a faulty
file changes nothing. Route sets (meshd routeset) stay as they are.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := loadForRun(&p, flags)
			if err != nil {
				return err
			}
			if c.Overlay().Device == overlay.DeviceTUN && c.Datapath != overlay.DatapathWireGuardGo && os.Getenv("GOGC") == "" {
				debug.SetGCPercent(gcPercent)
			}
			d := newDaemon(&p, flags, c, cmd.ErrOrStderr())
			return explain(d.run(cmd.Context()), &p)
		},
	}
	cmd.Flags().StringVar(&flags.datapath, "datapath", "", "auto, kernel, userspace or wireguard-go: who encrypts packets (default userspace)")
	cmd.Flags().Uint16Var(&flags.relayTLS, "relay-tls", 0, "TCP `PORT` for sites that no UDP leaves, usually 443 (default none)")
	cmd.Flags().StringVar(&flags.level, "log-level", "", "debug, info, warn or error (default info)")
	cmd.Flags().StringVar(&flags.format, "log-format", "", "text or json (default text)")
	p.addState(cmd)
	p.addRun(cmd)
	return cmd
}

// runFlags win over the configuration.
type runFlags struct {
	datapath, level, format string
	relayTLS                uint16
}

func (f runFlags) apply(c *conf.Config) error {
	switch path := overlay.Datapath(f.datapath); path {
	case "":
	case overlay.DatapathAuto, overlay.DatapathKernel, overlay.DatapathUserspace, overlay.DatapathWireGuardGo:
		c.Datapath = path
	default:
		return cli.Usage(fmt.Errorf("--datapath %q; want auto, kernel, userspace or wireguard-go", f.datapath))
	}
	c.RelayTLS = cmp.Or(f.relayTLS, c.RelayTLS)
	l := &c.Log
	if f.level != "" {
		level, err := conf.ParseLevel(f.level)
		if err != nil {
			return cli.Usage(fmt.Errorf("--%w", err))
		}
		l.Level = level
	}
	switch conf.LogFormat(f.format) {
	case "":
	case conf.LogText, conf.LogJSON:
		l.Format = conf.LogFormat(f.format)
	default:
		return cli.Usage(fmt.Errorf("--log-format %q; want text or json", f.format))
	}
	return nil
}

// loadForRun reads the configuration and lets all flags win over it.
func loadForRun(p *places, flags runFlags) (*conf.Config, error) {
	c, err := p.load()
	if err != nil {
		return nil, err
	}
	return c, flags.apply(c)
}

// daemon is a running gateway and its control socket.
type daemon struct {
	places *places
	flags  runFlags
	conf   *conf.Config // as it was at the start
	level  *slog.LevelVar
	log    *slog.Logger
	device overlay.DeviceKind
	store  overlay.Store
	mesh   *overlay.Mesh
	attach *attach.Set

	restarts atomic.Bool // it ends to be started again

	turn chan struct{}        // holds one token: whoever took it may change what is in effect
	now  atomic.Pointer[plan] // in effect; readers need no turn

	unread atomic.Pointer[string] // why the configuration as it is now is not in effect; nil if it is
}

// warnings are what the status says besides what the mesh knows.
func (d *daemon) warnings() []string {
	var out []string
	if why := d.unread.Load(); why != nil {
		out = append(out, *why)
	}
	s := d.mesh.Status().Self
	if d.device != overlay.DeviceTUN {
		return out
	}
	return append(out, unplugged(prefixesOf(s.Routes), s.Interface, s.Gateway)...)
}

func prefixesOf(routes []overlay.Route) []netip.Prefix {
	out := make([]netip.Prefix, len(routes))
	for i, r := range routes {
		out[i] = r.Prefix
	}
	return out
}

func newDaemon(p *places, flags runFlags, c *conf.Config, stderr io.Writer) *daemon {
	level := new(slog.LevelVar)
	level.Set(c.Log.Level)
	options := &slog.HandlerOptions{Level: level}
	var handler slog.Handler = slog.NewTextHandler(stderr, options)
	if c.Log.Format == conf.LogJSON {
		handler = slog.NewJSONHandler(stderr, options)
	}
	return &daemon{places: p, flags: flags, conf: c, level: level, log: slog.New(handler), turn: make(chan struct{}, 1)}
}

// run is the life of the daemon. It returns nil if ctx ended it.
func (d *daemon) run(ctx context.Context) error {
	// From here on, so that SIGHUP does not end a daemon that is still starting.
	reload := make(chan os.Signal, 1)
	signal.Notify(reload, syscall.SIGHUP)
	defer signal.Stop(reload)
	ctx, stop := d.restartable(ctx)
	defer stop()
	for {
		if err := d.runOnce(ctx, reload); !errors.Is(err, overlay.ErrRotated) {
			return err
		}
		d.log.Info("gateway starts anew with its new keys")
		d.conf = d.now.Load().conf // with what reloads have changed
	}
}

func (d *daemon) runOnce(ctx context.Context, reload <-chan os.Signal) error {
	socket, err := ctl.Listen(d.places.run)
	if err != nil {
		return err
	}
	defer socket.Close() // serving closes it too; this is for a mesh that does not open
	if err := d.open(ctx); err != nil {
		if ctx.Err() != nil && errors.Is(err, context.Canceled) {
			return nil
		}
		return err
	}
	err = d.serve(ctx, socket, reload)
	if cause := context.Cause(ctx); cause != nil {
		d.log.Info("gateway stops", "cause", cause.Error())
	}
	if closeErr := d.close(); err == nil {
		err = closeErr // else it is what serve told, or what came of that
	}
	if err == nil {
		d.log.Info("gateway stopped")
	}
	return err
}

// restartable derives a context that SIGUSR2 ends as well, which is noted.
func (d *daemon) restartable(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	restart := make(chan os.Signal, 1)
	signal.Notify(restart, syscall.SIGUSR2)
	go func() { // ends with ctx, at the latest when stop is called
		select {
		case <-restart:
			d.restarts.Store(true)
			cancel(errors.New("restart"))
		case <-ctx.Done():
		}
	}()
	return ctx, func() { signal.Stop(restart); cancel(nil) }
}

// close ends what open started.
func (d *daemon) close() error {
	if d.restarts.Load() {
		return errors.Join(d.attach.Close(), d.mesh.CloseToRestart())
	}
	return errors.Join(d.attach.Close(), d.mesh.Close())
}

// open starts the mesh and attaches the routers.
func (d *daemon) open(ctx context.Context) error {
	config := d.conf.Overlay()
	d.device, d.store = config.Device, overlay.OpenDir(d.conf.State)
	config.Store = d.store
	config.Logger = d.log
	config.Software = software()
	if config.Routes == nil && len(d.conf.OpenVPN)+len(d.conf.WireGuard) > 0 {
		config.Routes = []overlay.Route{} // all that is granted but what routers have: attach knows what that is
	}
	mesh, err := overlay.Open(ctx, config)
	if err != nil {
		return err
	}
	d.mesh = mesh
	d.attach = attach.New(attach.Config{Mesh: mesh, Dir: d.conf.State, Store: d.store, Logger: d.log})
	sets, err := routeset.Load(d.store)
	if err != nil {
		return errors.Join(err, d.close())
	}
	first := d.plan(d.conf, sets, "")
	if err := d.attach.Apply(ctx, first.desired()); err != nil {
		return errors.Join(err, d.close())
	}
	d.now.Store(first)
	d.tellProblems(first)
	s := mesh.Status()
	d.log.Info("gateway started", "gateway", s.Self.Gateway, "site", s.Self.Site, "mesh", s.Mesh.Name, "port", s.Self.Port)
	return nil
}

// serve answers requests and reloads until ctx ends, which is nil, or until
// the mesh or the control socket does.
func (d *daemon) serve(ctx context.Context, socket net.Listener, reload <-chan os.Signal) error {
	state, err := filepath.Abs(d.conf.State)
	if err != nil {
		return err
	}
	server := &ctl.Server{
		Mesh:   d.mesh,
		About:  ctl.About{Software: software(), PID: os.Getpid(), State: state, Started: time.Now()},
		Hint:   func(err error) string { return cure(err, d.places) },
		Logger: d.log,

		Attachments: d.attach.Status,
		RouteSets:   keeper{d},
		Origin:      d.origin,
		Issuer:      d.mesh.Issuer,
		TestBed:     d.mesh.TestBed(),
		Trust:       d.mesh.Trust(),
		Drain:       d.mesh.SetDrained,
		Warnings:    d.warnings,
	}
	serving, stop := context.WithCancel(ctx)
	events := d.mesh.Watch(serving)
	d.regranted(ctx) // in case that it changed before
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(serving, socket) }() // ends with serving, at the latest when we return
	for {
		select {
		case <-reload:
			d.reload(ctx)
			continue
		case e, open := <-events:
			switch {
			case !open:
				events = nil // the mesh ends
			case e.Kind == overlay.EventGranted:
				d.regranted(ctx)
			}
			continue
		case err = <-ended:
			stop()
			return err
		case <-d.mesh.Done():
			err = d.mesh.Wait()
		case <-ctx.Done():
		}
		stop()
		return errors.Join(err, <-ended)
	}
}

// software is what other gateways see of this program.
func software() string {
	return "meshd " + cmp.Or(version.Current().Version, "(unknown version)")
}
