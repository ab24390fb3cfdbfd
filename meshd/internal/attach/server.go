package attach

import (
	"context"
	"crypto/x509"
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
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// server is the link of an OpenVPN server and its clients. When the endpoint ends by itself, as when its interface was
// deleted, the server's goroutine opens a new endpoint.
//
// That goroutine also polls the certificate revocation list (CRL) and the prefixes of the mesh, passes their changes to
// the endpoint, and stores the addresses of the clients. A client accepts pushed routes only when it connects. So the
// goroutine can make clients reconnect when the mesh has a new prefix.
type server struct {
	set  *Set
	name string
	stop context.CancelFunc
	done chan struct{} // closed when run has ended

	// Only run uses these fields.
	leases    leaseFile
	pooled    []openvpn.Lease // the leases as last written to the pool file
	wrotePool bool            // that write has succeeded

	hasEvents  atomic.Bool // a client has connected or left since the last poll
	reconnects rateLimit   // limits how often clients must reconnect for new routes, which any site can announce
	refusals   rateLimit   // limits the audit events for refused clients, because any host can fail a handshake

	mu         sync.Mutex // guards all below
	conf       conf.OpenVPN
	endpoint   *openvpn.Server // nil while none can be opened
	since      time.Time       // when the endpoint was opened or lost
	lost       error           // why there is no endpoint
	crl        crlFile
	applied    openvpn.Settings // the settings that the endpoint has
	newRoutes  bool             // the pushed routes have changed, so a connected client may lack a route
	justJoined bool             // a reload has made the server join the mesh, so its clients must reconnect for the routes
	device     string           // the name of the interface
	shaped     *shapedDevice    // the interface of endpoint

	clients                     serverconf.Clients // the content of OpenVPN's client-config-dir, which has a file for each client
	clientsRead, clientsChanged time.Time          // when clients was read, and the directory's modification time then
	writeErrors                 []error            // the last results of writing the status file and the pool file
}

// pollInterval is how often a server looks at its CRL file and at the prefixes of the mesh.
const pollInterval = 2 * time.Second

// openServer starts the link of an OpenVPN server. ctx limits only the first attempt to open the endpoint. With retry,
// openServer returns no error, and keeps trying in the background.
func openServer(ctx context.Context, set *Set, o conf.OpenVPN, retry bool) (*server, error) {
	s := &server{
		set: set, name: o.Name, conf: o, device: o.Device, since: time.Now(), done: make(chan struct{}),
		leases:     leaseFile{store: set.cfg.Store, name: "openvpn-" + o.Name + ".leases"},
		reconnects: rateLimit{burst: 8, interval: 10 * time.Minute},
		refusals:   rateLimit{burst: 20, interval: time.Minute},
	}
	if err := s.open(ctx); err != nil {
		if !retry {
			return nil, err
		}
		set.log.Error("attachment cannot start and is tried again", "attachment", o.Name, "err", err)
		s.markLost(err)
	}
	run, stop := context.WithCancel(context.Background())
	s.stop = stop
	go s.run(run) // ends with close
	return s, nil
}

// open reads the CRL and the leases, and creates the interface and the endpoint.
func (s *server) open(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if fault := s.conf.Server.Fault; fault != "" { // the server cannot run, as when its server.conf was refused
		return fmt.Errorf("%s; then run meshd reload", fault)
	}
	err := s.crl.refresh(&s.conf)
	if err != nil && s.crl.lists == nil { // with lists from an earlier read, the server starts despite the error
		return err
	}
	cfg, err := s.endpointConfigLocked()
	if err != nil {
		return err
	}
	s.readClientsLocked()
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
	s.shaped = device
	s.since = time.Now()
	return nil
}

func (s *server) handover() handover {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.endpoint == nil {
		return handover{}
	}
	return handover{device: s.shaped}
}

// endpointConfigLocked returns the configuration of the endpoint with what only the running server can supply: the leases,
// the check of the current CRL, and the ACL's decision whether packets between two clients may bypass the kernel.
func (s *server) endpointConfigLocked() (cfg openvpn.ServerConfig, err error) {
	c := s.conf.Server
	cfg = s.conf.ServerConfig()
	if c.StoresLeases {
		if cfg.Leases, err = s.leases.load(c, s.set.log); err != nil {
			return cfg, err
		}
	}
	r := cfg.Replacement
	if r == nil {
		return cfg, nil
	}
	if verify := r.Verify; c.StrictCRL {
		r.Verify = func(chain []*x509.Certificate) error { return errors.Join(s.checkCRL(), verify(chain)) }
	}
	r.Direct = s.set.cfg.Unfiltered
	r.Leases, err = c.PoolFile.Read()
	return cfg, err
}

// run follows the endpoint, and opens a new endpoint whenever there is none, until ctx ends.
func (s *server) run(ctx context.Context) {
	defer close(s.done)
	for again := true; again; {
		if s.endpoint != nil { // needs no lock, because only this goroutine changes the field
			s.markLost(s.follow(ctx, s.endpoint))
		}
		s.set.wake()
		again = reopen(ctx, func() error { return s.open(ctx) }, s.markLost)
		s.set.wake()
	}
}

// follow polls while the endpoint runs. It returns the error with which the endpoint has ended, and closes the endpoint
// when ctx ends.
//
// follow saves the state and wakes the set when the clients change, and when another gateway of the site starts or stops
// to have the same pool. It also saves the state at the interval of the status file.
func (s *server) follow(ctx context.Context, endpoint *openvpn.Server) error {
	statusDue := time.Tick(s.spec().openVPN.Server.StatusFile.Interval) // nil without an interval
	s.save(endpoint)
	defer s.save(endpoint)
	ended := make(chan error, 1)
	go func() { ended <- endpoint.Wait() }() // ends with the endpoint
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	var shared bool // at the last poll, another gateway of the site had the same pool
	for {
		select {
		case <-ctx.Done():
			return errors.Join(endpoint.Close(), <-ended)
		case err := <-ended:
			s.set.log.Error("attachment ended and is restarted", "attachment", s.name, "err", err)
			return err
		case <-statusDue:
			s.save(endpoint)
			continue
		case <-ticker.C:
		}
		s.poll()
		_, nowShared := s.set.cfg.Mesh.AttachedElsewhere()[s.spec().openVPN.Server.Pool.Subnet]
		if s.hasEvents.Swap(false) || nowShared != shared {
			s.save(endpoint)
			s.set.wake()
		}
		shared = nowShared
	}
}

// poll passes a changed CRL and new prefixes of the mesh to the endpoint, and makes clients reconnect that lack a route.
// It also reads the client-config-dir.
func (s *server) poll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.justJoined {
		s.justJoined = false
		s.endpoint.RefreshRoutes() // makes the clients reconnect that lack a route
	}
	if s.readClientsLocked() {
		s.set.wake() // passes the fixed addresses of the clients to the ACL
	}
	// All routes that are new within one poll interval cause a single reconnection.
	if s.newRoutes && s.conf.Server.ReconnectForRoutes && s.reconnects.available() {
		s.newRoutes = false
		if reconnected := s.endpoint.RefreshRoutes(); reconnected > 0 {
			s.reconnects.take()
		}
	}
	_ = s.crl.refresh(&s.conf) // the status shows the error
	_ = s.updateLocked()       // the configuration has been accepted before
}

// updateLocked passes the current settings to the endpoint if they have changed.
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

// settingsLocked returns the configured settings with the current CRLs and, if the server joins the mesh, the routes
// to push.
func (s *server) settingsLocked() openvpn.Settings {
	settings := s.conf.Server.Settings
	settings.CRLs = s.crl.lists
	if s.conf.JoinsMesh() {
		settings.Routes = s.conf.MeshRoutes(slices.Concat(s.set.cfg.Mesh.KnownPrefixes(), *s.set.prefixes.Load()))
	}
	return settings
}

// handleEvent writes an event of a client to the audit log, and wakes the set unless the client was refused. It must
// not lock s.mu, because the holder of s.mu may be waiting for the endpoint.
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
		s.set.cfg.Audit(core.EventClient, s.name, text)
		s.hasEvents.Store(true)
		s.set.wake()
	} else if s.refusals.take() {
		s.set.cfg.Audit(core.EventClientRefused, s.name, text)
	}
}

// markLost records that the server has no endpoint, and why.
func (s *server) markLost(err error) {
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
	return spec{openVPN: new(s.conf)}
}

// reconfigure implements link. It refuses a new CRL file that cannot be read, and passes the new settings to the endpoint.
func (s *server) reconfigure(w spec) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w.openVPN.Server.CRL != s.conf.Server.CRL {
		if err := checkFiles(w); err != nil {
			return err
		}
	}
	if w.openVPN.Server.ReconnectOnJoin && w.openVPN.JoinsMesh() {
		s.justJoined = s.justJoined || !s.conf.JoinsMesh() // stays set until poll has made the clients reconnect
	} else {
		s.justJoined = false
	}
	s.conf = *w.openVPN
	_ = s.crl.refresh(&s.conf) // the status shows the error
	if err := s.updateLocked(); err != nil {
		return &Error{"openvpn", s.name, err}
	}
	return nil
}

// withoutReloadable returns a copy of an entry without the settings that a running server can change.
func withoutReloadable(o conf.OpenVPN) conf.OpenVPN {
	if o.Server != nil {
		o.Prefixes = nil
		o.Priority = 0
		o.Server = new(*o.Server)
		o.Server.Reloadable = conf.Reloadable{}
	}
	return o
}

// attachment implements link. It selects the configured prefixes that the gateway routes to this server and announces.
// The subnets of the pool are routed as a whole, so that no route changes when a laptop connects or leaves. Any other
// configured prefix is routed while it overlaps an address or a prefix of a connected client.
//
// With SharesPool, another gateway of the site may have the same pool. A server without clients then leaves the pool
// to that gateway. A server with clients adds longer prefixes for its range, which is its part of the pool for dynamic
// addresses, and for the fixed addresses of its clients. The longest match then leads each packet to the gateway that has the client.
func (s *server) attachment() (core.Attachment, []core.Route, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.endpoint == nil {
		return core.Attachment{}, nil, false
	}
	c := s.conf.Server
	a := core.Attachment{Interface: s.device, MTU: s.conf.Tunnel.MTU, Local: c.Local, HostTunnel: c.HostTunnel}
	if c.HostTunnel == nil { // the gateway changes no packet of a host tunnel
		a.ClampMTU = clampMTU(&s.conf)
	}
	clients := s.assignedLocked()
	_, isElsewhere := s.set.cfg.Mesh.AttachedElsewhere()[c.Pool.Subnet]
	shared := c.SharesPool && isElsewhere
	if shared && len(clients) == 0 {
		return a, nil, true
	}
	a.Certificates = certificatesOf(clients, s.reservedLocked())
	if c.HostTunnel != nil {
		a.HostTunnel = new(*c.HostTunnel)
		a.HostTunnel.Routers = routersOf(clients, a.Certificates)
	}
	inUse := c.Pool.Subnets()
	for _, client := range clients {
		inUse = append(inUse, client.Routes...)
	}
	var prefixes []netip.Prefix
	for _, p := range s.conf.Prefixes {
		if slices.ContainsFunc(inUse, p.Overlaps) || slices.ContainsFunc(c.Local, p.Contains) {
			prefixes = append(prefixes, p)
		}
	}
	if shared {
		prefixes = s.withOwnPartLocked(prefixes, clients)
	}
	var routes []core.Route
	for _, p := range prefixes {
		routes = append(routes, core.Route{Prefix: p, Priority: s.conf.Priority})
	}
	return a, routes, true
}

// withOwnPartLocked adds the longer prefixes for this server's part of a shared pool.
func (s *server) withOwnPartLocked(prefixes []netip.Prefix, clients []openvpn.ClientStatus) []netip.Prefix {
	pool := s.conf.Server.Pool
	own := append(pool.Subnets(), pool.Range()...)
	for _, c := range clients {
		own = append(own, s.applied.Clients[c.Name].Fixed()...)
	}
	for _, p := range own {
		if within(p, prefixes) && !slices.Contains(prefixes, p) {
			prefixes = append(prefixes, p)
		}
	}
	return prefixes
}
