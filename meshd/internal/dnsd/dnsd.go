// Package dnsd puts the key dns of meshd.yaml into effect: it publishes the configured names and those of a hosts
// file, listens for DNS queries, and configures split DNS in systemd-resolved (docs/dns.md).
//
// Hosts files and addresses change while meshd runs, so one loop compares them with what is in effect. What fails is
// a warning and is tried again: names never keep a gateway from forwarding.
package dnsd

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay"
)

// interval is the time between two comparisons.
const interval = 2 * time.Second

// Mesh is the part of overlay.DNS that a Server uses.
type Mesh interface {
	Domain() string
	GrantedDomains() []string
	Publish(overlay.Names) error
	Serve(context.Context, net.PacketConn, net.Listener) error
	Redirect([]netip.AddrPort) (stop func() error, err error)
	HostChanged() <-chan struct{}
	IsLocal(netip.Addr) bool
	ReverseZones(limit int) []string
}

// Server is the running name service of a gateway. Safe for concurrent use.
type Server struct {
	mesh     Mesh
	link     string // the interface of the mesh; empty if it has none
	log      *slog.Logger
	changes  chan change
	stop     context.CancelFunc
	stopped  <-chan struct{}
	running  sync.WaitGroup
	warnings atomic.Pointer[[]overlay.Finding]

	// Used by run only.
	hosts       hostsFile
	published   overlay.Names
	listeners   map[netip.AddrPort]*listener // by the address that clients use
	redirection redirection
	occupied    map[netip.AddrPort]bool // another DNS server has had these addresses since the last Set
	resolved    resolved
}

type change struct {
	conf    conf.DNS
	applied chan struct{}
}

// Initial returns the names for overlay.Config, so that no record of a restarted gateway lacks them.
func Initial(c conf.DNS) overlay.Names {
	names, _ := new(hostsFile).names(c) // Start warns
	return names
}

// Start returns when c is in effect as far as it can be. link is the interface of the mesh, or empty.
func Start(mesh Mesh, c conf.DNS, link string, log *slog.Logger) *Server {
	ctx, stop := context.WithCancel(context.Background())
	s := &Server{mesh: mesh, link: link, log: log, changes: make(chan change), stop: stop, stopped: ctx.Done(), listeners: make(map[netip.AddrPort]*listener)}
	s.occupied = make(map[netip.AddrPort]bool)
	s.warnings.Store(new([]overlay.Finding))
	s.running.Go(func() { s.run(ctx) })
	s.Set(c)
	return s
}

// Set replaces the configuration, and returns when it is in effect as far as it can be.
func (s *Server) Set(c conf.DNS) {
	applied := make(chan struct{})
	select {
	case s.changes <- change{c, applied}:
		<-applied
	case <-s.stopped:
	}
}

// Warnings returns what is not in effect.
func (s *Server) Warnings() []overlay.Finding { return slices.Clone(*s.warnings.Load()) }

// Close waits until the ports are free. The settings in systemd-resolved end with the interface.
func (s *Server) Close() {
	s.stop()
	s.running.Wait()
}

func (s *Server) run(ctx context.Context) {
	defer s.redirection.close()
	var c conf.DNS
	for {
		var moved <-chan struct{} // so that a VRRP address has a listener as soon as it arrives
		if c.Auto && s.link != "" {
			moved = s.mesh.HostChanged()
		}
		var again <-chan time.Time
		if c.Auto || len(c.Listen) > 0 || c.HostsFile != "" {
			again = time.After(interval)
		}
		select {
		case <-ctx.Done():
			return
		case <-again:
			s.apply(ctx, c, false)
		case <-moved:
			s.apply(ctx, c, false)
		case next := <-s.changes:
			clear(s.occupied)
			c = next.conf
			s.apply(ctx, c, true)
			close(next.applied)
		}
	}
}

func (s *Server) apply(ctx context.Context, c conf.DNS, changed bool) {
	if changed {
		s.hosts.read, s.resolved.next = nil, time.Time{}
	}
	names, found := s.hosts.names(c)
	if changed || !slices.Equal(names.Hosts, s.published.Hosts) {
		if err := s.mesh.Publish(names); err != nil {
			found = append(found, overlay.Finding{Check: "names", Cause: "the names are not published: " + err.Error()})
		} else {
			s.published = names
		}
	}
	found = append(found, s.listen(ctx, c)...)
	found = append(found, s.splitDNS(ctx, c)...)
	before := s.Warnings()
	for _, f := range found {
		if !slices.Contains(before, f) && ctx.Err() == nil {
			s.log.Warn("degraded", "cause", f.Check, "err", f.String())
		}
	}
	s.warnings.Store(&found)
}
