package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// server is an OpenVPN server with its interface. Like a router, it is opened again when its interface was deleted.
type server struct {
	set  *Set
	name string
	stop context.CancelFunc
	done chan struct{}

	leases     leaseFile   // used by run
	files      fileWriter  // used by run
	hasEvents  atomic.Bool // a client has connected or left since the last poll
	reconnects rateLimit
	refusals   rateLimit

	mu        sync.Mutex // guards all below
	conf      conf.OpenVPN
	endpoint  *openvpn.Server // nil while none can be opened
	since     time.Time       // when the endpoint was opened or lost
	lost      error           // why there is no endpoint
	crl       crlFile
	applied   openvpn.Settings
	newRoutes bool   // a connected client may lack a route
	joined    bool   // the clients must reconnect for the routes of the mesh
	device    string // the name of the interface

	// Only a server in place has these fields.
	clients                     serverconf.Clients
	clientsRead, clientsChanged time.Time
	writeErrors                 []error
}

// pollInterval is how often a server looks at its CRL file and at the prefixes of the mesh.
const pollInterval = 2 * time.Second

// openServer is like openRouter.
func openServer(ctx context.Context, set *Set, o conf.OpenVPN, retry bool) (*server, error) {
	s := &server{
		set: set, name: o.Name, conf: o, device: o.Device, since: time.Now(), done: make(chan struct{}),
		leases: leaseFile{store: set.cfg.Store, name: "openvpn-" + o.Name + ".leases"},
		// Any site can announce new prefixes, and any host can fail a handshake.
		reconnects: rateLimit{burst: 8, interval: 10 * time.Minute}, refusals: rateLimit{burst: 20, interval: time.Minute},
	}
	if err := s.open(ctx); err != nil && !retry {
		return nil, err
	} else if err != nil {
		set.log.Error("attachment cannot start and is tried again", "attachment", o.Name, "err", err)
		s.lose(err)
	}
	run, stop := context.WithCancel(context.Background())
	s.stop = stop
	go s.run(run) // ends with close
	return s, nil
}

func (s *server) open(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if fault := s.conf.Server.Fault; fault != "" {
		return fmt.Errorf("%s; then run meshd reload", fault)
	}
	err := s.crl.refresh(&s.conf)
	if err != nil && s.crl.lists == nil {
		return err
	}
	cfg := s.conf.ServerConfig()
	if cfg.Replacement != nil {
		err = s.completeReplacementLocked(cfg.Replacement)
	} else {
		cfg.Leases, err = s.leases.load(s.conf.Server, s.set.log)
	}
	if err != nil {
		return err
	}
	device, err := s.set.openDevice(&s.conf)
	if err != nil {
		return err
	}
	s.applied = s.settingsLocked()
	s.device = device.name
	cfg.Device = device
	cfg.Settings = s.applied
	cfg.Events = s.handleEvent
	cfg.Admit = s.set.admitClient
	s.endpoint, err = openvpn.Listen(ctx, cfg)
	if err != nil {
		return errors.Join(err, device.Close())
	}
	s.since = time.Now()
	return nil
}

func (s *server) run(ctx context.Context) {
	defer close(s.done)
	for again := true; again; {
		if s.endpoint != nil { // only this goroutine changes it
			s.lose(s.follow(ctx, s.endpoint))
		}
		s.set.wake()
		again = reopen(ctx, func() error { return s.open(ctx) }, s.lose)
		s.set.wake()
	}
}

// follow returns when the endpoint has ended, at the latest with ctx.
func (s *server) follow(ctx context.Context, endpoint *openvpn.Server) error {
	file := s.spec().router.Server.File
	save := func() { s.saveLeases(endpoint) }
	var statusDue <-chan time.Time
	if file != nil {
		save = func() { s.writeFiles(file, endpoint) }
		statusDue = time.Tick(file.Status.Interval)
		save()
	}
	defer save()
	ended := make(chan error, 1)
	go func() { ended <- endpoint.Wait() }() // ends with the endpoint
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	var shared bool
	for {
		select {
		case <-ctx.Done():
			return errors.Join(endpoint.Close(), <-ended)
		case err := <-ended:
			s.set.log.Error("attachment ended and is restarted", "attachment", s.name, "err", err)
			return err
		case <-statusDue:
			save()
			continue
		case <-ticker.C:
		}
		s.poll()
		_, nowShared := s.set.cfg.Mesh.AttachedElsewhere()[s.spec().router.Server.Pool.Subnet]
		if s.hasEvents.Swap(false) || nowShared != shared {
			save()
			s.set.wake()
		}
		shared = nowShared
	}
}

func (s *server) saveLeases(endpoint *openvpn.Server) {
	if err := s.leases.save(endpoint.Leases()); err != nil {
		s.set.log.Warn("addresses of clients are not stored", "attachment", s.name, "err", err)
	}
}

// poll applies a changed CRL and new prefixes of the mesh.
func (s *server) poll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.joined {
		s.joined = false
		s.endpoint.RefreshRoutes()
	}
	if s.conf.InPlace() && s.readClientsLocked() {
		s.set.wake()
	}
	if s.newRoutes && s.conf.Server.ReconnectForRoutes && s.reconnects.available() { // the routes of one interval cause one reconnection
		s.newRoutes = false
		if s.endpoint.RefreshRoutes() > 0 {
			s.reconnects.take()
		}
	}
	_ = s.crl.refresh(&s.conf) // the status warns
	_ = s.updateLocked()       // the configuration has been accepted before
}

func (s *server) updateLocked() error {
	settings := s.settingsLocked()
	if s.endpoint == nil || reflect.DeepEqual(settings, s.applied) {
		return nil
	}
	if err := s.endpoint.Update(settings); err != nil {
		return err
	}
	s.newRoutes = s.newRoutes || !slices.Equal(settings.Routes, s.applied.Routes)
	s.applied = settings
	return nil
}

func (s *server) settingsLocked() openvpn.Settings {
	settings := s.conf.Server.Settings
	settings.CRLs = s.crl.lists
	if s.conf.JoinsMesh() {
		settings.Routes = s.conf.MeshRoutes(slices.Concat(s.set.cfg.Mesh.KnownPrefixes(), *s.set.prefixes.Load()))
	}
	return settings
}

// handleEvent must not take s.mu, whose holder may wait for the endpoint.
func (s *server) handleEvent(e openvpn.Event) {
	c := e.Client
	text := fmt.Sprintf("OpenVPN client at %v %s", c.Peer, e.Kind)
	if c.Name != "" {
		text += fmt.Sprintf(", certificate %q with serial %s", c.Name, c.Serial)
	}
	if c.Address.IsValid() {
		text += fmt.Sprintf(", address %v", c.Address)
	}
	if e.Err != nil {
		text += ": " + e.Err.Error()
	}
	if e.Kind != openvpn.ClientRefused {
		s.set.cfg.Audit(overlay.EventClient, s.name, text)
		s.hasEvents.Store(true)
		s.set.wake()
	} else if s.refusals.take() {
		s.set.cfg.Audit(overlay.EventClientRefused, s.name, text)
	}
}

func (s *server) lose(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.endpoint != nil {
		s.since = time.Now()
	}
	s.endpoint = nil
	s.lost = err
}

func (s *server) close() {
	s.stop()
	<-s.done
}

func (s *server) spec() spec {
	s.mu.Lock()
	defer s.mu.Unlock()
	return spec{router: new(s.conf)}
}

func (s *server) adapt(w spec) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w.router.Server.CRL != s.conf.Server.CRL {
		if err := checkServers(w); err != nil {
			return err
		}
	}
	s.joined = w.router.InPlace() && w.router.JoinsMesh() && (s.joined || !s.conf.JoinsMesh())
	s.conf = *w.router
	_ = s.crl.refresh(&s.conf) // the status warns
	if err := s.updateLocked(); err != nil {
		return &Error{"openvpn", s.name, err}
	}
	return nil
}

// withoutAdaptable clears the keys that a running server can change.
func withoutAdaptable(o conf.OpenVPN) conf.OpenVPN {
	if o.Server != nil {
		o.Prefixes = nil
		o.Priority = 0
		o.Server = new(*o.Server)
		o.Server.Reloadable = conf.Reloadable{}
	}
	return o
}

// attachment routes the subnets as a whole, so that a laptop changes no route. If another gateway of the site has the same
// subnet, a server without clients leaves the subnet to that gateway, and longer prefixes say which addresses are here.
func (s *server) attachment() (overlay.Attachment, []overlay.Route, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.endpoint == nil {
		return overlay.Attachment{}, nil, false
	}
	if s.conf.InPlace() {
		a, routes := s.hostAttachmentLocked()
		return a, routes, true
	}
	pool := s.conf.Server.Pool
	a := overlay.Attachment{Interface: s.conf.Device, MTU: s.conf.Tunnel.MTU, ClampMTU: clamp(&s.conf), Local: pool.Local()}
	clients := s.assignedLocked()
	_, shared := s.set.cfg.Mesh.AttachedElsewhere()[pool.Subnet]
	if shared && len(clients) == 0 {
		return a, nil, true
	}
	a.Certificates = s.certificatesLocked()
	here := append(pool.Subnets(), pool.Range()...)
	for _, c := range clients {
		here = append(here, s.applied.Clients[c.Name].Fixed()...)
	}
	prefixes := slices.DeleteFunc(slices.Clone(s.conf.Prefixes), func(p netip.Prefix) bool { return !slices.ContainsFunc(here, p.Overlaps) })
	for _, p := range here {
		if shared && within(p, prefixes) && !slices.Contains(prefixes, p) {
			prefixes = append(prefixes, p)
		}
	}
	var routes []overlay.Route
	for _, p := range prefixes {
		routes = append(routes, overlay.Route{Prefix: p, Priority: s.conf.Priority})
	}
	return a, routes, true
}

// assignedLocked returns the clients that have addresses, in a stable order.
func (s *server) assignedLocked() []openvpn.ClientStatus {
	status := s.endpoint.Status()
	clients := append(status.Clients, status.Connecting...)
	slices.SortFunc(clients, func(a, b openvpn.ClientStatus) int { return cmp.Compare(a.ID, b.ID) })
	return clients
}

// certificatesLocked includes absent clients, so that the ACL applies to the first packet of a client that returns.
func (s *server) certificatesLocked() map[string][]netip.Prefix {
	out := make(map[string][]netip.Prefix)
	for name, c := range s.applied.Clients {
		if !c.Disabled {
			out[name] = c.Fixed()
		}
	}
	for _, l := range s.endpoint.Leases() {
		out[l.Name] = append(out[l.Name], openvpn.ClientConfig{Address: l.Address, Address6: l.Address6}.Fixed()...)
	}
	return out
}

// rateLimit is a token bucket that starts full. It is safe for concurrent use.
type rateLimit struct {
	burst    int
	interval time.Duration

	mu   sync.Mutex
	full time.Time // guarded by mu: when all tokens are back
}

func (l *rateLimit) available() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.availableLocked()
}

func (l *rateLimit) availableLocked() bool {
	return time.Until(l.full) <= time.Duration(l.burst-1)*l.interval
}

func (l *rateLimit) take() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.availableLocked() {
		return false
	}
	l.full = time.Now().Add(max(0, time.Until(l.full)) + l.interval)
	return true
}
