// Package monitor is the read-only HTTP listener of a gateway, the key metrics of meshd.yaml. It serves the Prometheus
// metrics, the list of targets for Prometheus, and the status page.
//
// There is no authentication, so access depends on the address of the listener. On loopback, only this host can connect.
// On the overlay address, which is the gateway's own IPv6 address in the mesh, the members of this gateway's organisation
// can connect too.
package monitor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/net/netutil"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/metrics"
	"github.com/planetmesh/planetmesh/meshd/internal/statuspage"
	"github.com/planetmesh/planetmesh/overlay/core"
)

const (
	maxConns    = 128 // further connections wait in the backlog; a browser opens up to six
	maxHeader   = 64 << 10
	ioTimeout   = 30 * time.Second
	idleTimeout = 90 * time.Second // longer than Prometheus's default scrape interval
)

// ErrListen says that the port cannot be opened.
var ErrListen = errors.New("open the port for metrics")

// Config has the dependencies of a Server. All fields are required.
type Config struct {
	Listen   conf.Metrics
	Device   core.DeviceKind
	Mesh     *core.Mesh
	Source   metrics.Source // the status as the control socket has it
	Software string
	Log      *slog.Logger
}

// Server is a running listener.
type Server struct {
	stop    context.CancelFunc
	running sync.WaitGroup
}

// Start listens and serves until Close. If cfg.Listen is the zero value it does nothing.
func Start(cfg Config) (*Server, error) {
	ctx, stop := context.WithCancel(context.Background())
	s := &Server{stop: stop}
	if cfg.Listen.Port == 0 {
		return s, nil
	}
	addr := netip.AddrPortFrom(cfg.Listen.Loopback, cfg.Listen.Port)
	listen := net.Listen
	if cfg.Listen.OnOverlay() {
		addr = netip.AddrPortFrom(cfg.Mesh.Addrs()[0], cfg.Listen.Port)
		if cfg.Device == core.DeviceNetstack {
			listen = cfg.Mesh.Listen // the host does not have the overlay address
		}
	}
	l, err := listen("tcp", addr.String())
	if err != nil {
		stop()
		return nil, fmt.Errorf("%w: %w", ErrListen, err)
	}
	page := statuspage.New(cfg.Mesh, func() ctl.Status { return cfg.Source.StatusForHealth(ctx).WithPeerFindings(ctx, cfg.Mesh) })
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", metrics.Handler(cfg.Source, cfg.Software))
	mux.Handle("GET /", page)
	// The targets let one Prometheus discover the listeners of the other gateways.
	if cfg.Listen.OnOverlay() {
		mux.Handle("GET /targets", targets{cfg.Mesh, addr.Port()})
	}
	server := &http.Server{
		Handler:  access{addr: addr, mesh: cfg.Mesh, next: mux},
		ErrorLog: slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug),

		ReadTimeout: ioTimeout, WriteTimeout: ioTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeader,
	}
	s.running.Go(func() { page.Run(ctx) })
	s.running.Go(func() {
		err := server.Serve(netutil.LimitListener(l, maxConns))
		if !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
			cfg.Log.Error("metrics listener failed", "err", err)
		}
	})
	s.running.Go(func() {
		<-ctx.Done()
		_ = server.Close() // no graceful shutdown is needed: clients only read, and ask again
	})
	cfg.Log.Info("metrics and status page are served", "url", "http://"+addr.String()+"/")
	return s, nil
}

// Close closes the listener and all connections.
func (s *Server) Close() {
	s.stop()
	s.running.Wait()
}
