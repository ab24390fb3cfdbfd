// Package dnsd puts the key dns of meshd.yaml into effect: it publishes the configured names and those of a hosts
// file, listens for DNS queries, and configures split DNS in systemd-resolved (docs/dns.md).
//
// To publish a name is to make it known to the other gateways. Split DNS means that the host sends only the queries for the
// mesh and for the granted domains to meshd. A granted domain is a domain that a gateway's certificate lets it answer for.
//
// Hosts files and addresses change while meshd runs, so one loop compares them with what is in effect. A step that fails
// becomes a warning and is tried again: DNS never keeps a gateway from forwarding.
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

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// interval is the time between two passes of the loop.
const interval = 2 * time.Second

// defaultInterval replaces interval without the key dns, so that an idle gateway stays idle.
const defaultInterval = time.Minute

// isDefault reports whether the configuration lacks the key dns. A gateway with an interface then answers as with
// "listen: auto", so that a site that only asks needs no setting. It never binds port 53, and warns of no obstacle.
func (s *Server) isDefault(c conf.DNS) bool { return s.link != "" && !c.Auto && !c.Explicit }

// Mesh is the part of core.DNS that a Server uses.
type Mesh interface {
	Domain() string
	GrantedDomains() []string
	Publish(core.Names) error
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
	changes  chan change // from Set to run
	stop     context.CancelFunc
	stopped  <-chan struct{}
	running  sync.WaitGroup
	warnings atomic.Pointer[[]core.Finding] // the result of the last pass

	// Only the goroutine of run uses these fields.
	hosts       hostsFile
	published   core.Names                   // the names that the mesh has accepted last
	listeners   map[netip.AddrPort]*listener // by the address that clients use
	redirection redirection
	occupied    map[netip.AddrPort]bool // the addresses on which another DNS server was seen since the last Set
	scanned     time.Time               // when the sockets of other DNS servers were last read; zero if that is due
	resolved    resolved
}

// change is a new configuration. run closes applied after the first pass with that configuration.
type change struct {
	conf    conf.DNS
	applied chan struct{}
}

// Initial returns the names for core.Config. A restarted gateway then publishes its names from the beginning, and
// other sites do not lose them until Start has run.
func Initial(c conf.DNS) core.Names {
	names, _ := new(hostsFile).names(c) // Start finds the same problems, and warns of them
	return names
}

// Start starts the loop, and returns after its first pass with c. link is the interface of the mesh, or empty.
func Start(mesh Mesh, c conf.DNS, link string, log *slog.Logger) *Server {
	ctx, stop := context.WithCancel(context.Background())
	s := &Server{mesh: mesh, link: link, log: log, changes: make(chan change), stop: stop, stopped: ctx.Done(), listeners: make(map[netip.AddrPort]*listener)}
	s.occupied = make(map[netip.AddrPort]bool)
	s.warnings.Store(new([]core.Finding))
	s.running.Go(func() { s.run(ctx) })
	s.Set(c)
	return s
}

// Set replaces the configuration, and returns after the first pass with c. Warnings then has what has failed.
func (s *Server) Set(c conf.DNS) {
	applied := make(chan struct{})
	select {
	case s.changes <- change{c, applied}:
		<-applied
	case <-s.stopped:
	}
}

// Warnings returns what is not in effect.
func (s *Server) Warnings() []core.Finding { return slices.Clone(*s.warnings.Load()) }

// Close waits until the ports are free. The settings in systemd-resolved end with the interface.
func (s *Server) Close() {
	s.stop()
	s.running.Wait()
}

// run is the loop. It calls apply after each Set, and also periodically and after changes of the host if the
// configuration depends on the host's state.
func (s *Server) run(ctx context.Context) {
	defer s.redirection.close()
	var c conf.DNS
	for {
		var hostChanged <-chan struct{} // so that a VRRP address has a listener as soon as it arrives
		if (c.Auto && s.link != "") || s.isDefault(c) {
			hostChanged = s.mesh.HostChanged()
		}
		var nextPass <-chan time.Time
		if pause := s.pauseFor(c); pause > 0 {
			nextPass = time.After(pause)
		}
		select {
		case <-ctx.Done():
			return
		case <-nextPass:
			s.apply(ctx, c, false)
		case <-hostChanged:
			s.apply(ctx, c, false)
		case next := <-s.changes:
			clear(s.occupied)
			c = next.conf
			s.apply(ctx, c, true)
			close(next.applied)
		}
	}
}

// pauseFor returns the time between two passes, or 0 if the configuration does not depend on the host's state.
func (s *Server) pauseFor(c conf.DNS) time.Duration {
	switch {
	case c.Auto || len(c.Listen) > 0 || c.HostsFile != "":
		return interval
	case s.isDefault(c):
		return defaultInterval
	}
	return 0
}

// apply is one pass: it publishes the names, adjusts the listeners and systemd-resolved, and logs the new warnings.
// changed says that Set has just delivered c.
func (s *Server) apply(ctx context.Context, c conf.DNS, changed bool) {
	if changed {
		s.hosts.read = nil            // read the hosts file again
		s.resolved.next = time.Time{} // end the pause after a failure
	}
	if changed || time.Since(s.scanned) >= s.pauseFor(c) {
		s.scanned = time.Time{}
	}
	names, found := s.hosts.names(c)
	// Between two calls of Set, only the names from the hosts file can change.
	if changed || !slices.Equal(names.Hosts, s.published.Hosts) {
		if err := s.mesh.Publish(names); err != nil {
			found = append(found, core.Finding{Check: check.Names, Cause: "the names are not published: " + err.Error()})
		} else {
			s.published = names
		}
	}
	if s.isDefault(c) {
		s.listen(ctx, conf.DNS{Auto: true})
	} else {
		found = append(found, s.listen(ctx, c)...)
	}
	found = append(found, s.splitDNS(ctx, c)...)
	before := s.Warnings()
	for _, f := range found {
		if !slices.Contains(before, f) && ctx.Err() == nil {
			s.log.Warn("degraded", "cause", f.Check.String(), "err", f.String())
		}
	}
	s.warnings.Store(&found)
}
