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

	leases     leaseFile   // stores the clients' dynamic addresses, unless the server is in place; used by run
	files      fileWriter  // writes OpenVPN's status file and pool file for a server in place; used by run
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
	justJoined bool             // a reload has made a server in place join the mesh, so its clients must reconnect for the routes
	device     string           // the name of the interface

	// Only a server in place has these fields.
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
	cfg := s.conf.ServerConfig()
	if cfg.Replacement != nil { // a server in place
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
// to have the same pool. Normally, the saved state is the leases. For a server in place, it is the status file and the
// pool file, which follow also writes at the interval of the status file.
func (s *server) follow(ctx context.Context, endpoint *openvpn.Server) error {
	file := s.spec().openVPN.Server.File // nil unless the server is in place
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
	var shared bool // at the last poll, another gateway of the site had the same pool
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
		_, nowShared := s.set.cfg.Mesh.AttachedElsewhere()[s.spec().openVPN.Server.Pool.Subnet]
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

// poll passes a changed CRL and new prefixes of the mesh to the endpoint, and makes clients reconnect that lack a route.
// For a server in place, it also reads the client-config-dir.
func (s *server) poll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.justJoined {
		s.justJoined = false
		s.endpoint.RefreshRoutes() // makes the clients reconnect that lack a route
	}
	if s.conf.InPlace() && s.readClientsLocked() {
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
		if err := checkServers(w); err != nil {
			return err
		}
	}
	if w.openVPN.InPlace() && w.openVPN.JoinsMesh() {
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
// Another gateway of the site may have the same pool. A server without clients then leaves the pool to that gateway.
// A server with clients adds longer prefixes for its range, which is its part of the pool for dynamic addresses, and for
// the fixed addresses of its clients. The longest match then leads each packet to the gateway that has the client.
func (s *server) attachment() (core.Attachment, []core.Route, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.endpoint == nil {
		return core.Attachment{}, nil, false
	}
	if s.conf.InPlace() {
		a, routes := s.hostAttachmentLocked()
		return a, routes, true
	}
	pool := s.conf.Server.Pool
	a := core.Attachment{Interface: s.conf.Device, MTU: s.conf.Tunnel.MTU, ClampMTU: clampMTU(&s.conf), Local: pool.Local()}
	clients := s.assignedLocked()
	_, shared := s.set.cfg.Mesh.AttachedElsewhere()[pool.Subnet]
	if shared && len(clients) == 0 {
		return a, nil, true
	}
	a.Certificates = s.certificatesLocked()
	local := append(pool.Subnets(), pool.Range()...) // the addresses that this server serves
	for _, c := range clients {
		local = append(local, s.applied.Clients[c.Name].Fixed()...)
	}
	var prefixes []netip.Prefix
	for _, p := range s.conf.Prefixes {
		if slices.ContainsFunc(local, p.Overlaps) {
			prefixes = append(prefixes, p)
		}
	}
	// With a shared pool, the longer prefixes are added.
	for _, p := range local {
		if shared && within(p, prefixes) && !slices.Contains(prefixes, p) {
			prefixes = append(prefixes, p)
		}
	}
	var routes []core.Route
	for _, p := range prefixes {
		routes = append(routes, core.Route{Prefix: p, Priority: s.conf.Priority})
	}
	return a, routes, true
}

// assignedLocked returns the clients that have addresses, including those that are still connecting, in a stable order.
func (s *server) assignedLocked() []openvpn.ClientStatus {
	status := s.endpoint.Status()
	clients := append(status.Clients, status.Connecting...)
	slices.SortFunc(clients, func(a, b openvpn.ClientStatus) int { return cmp.Compare(a.ID, b.ID) })
	return clients
}

// certificatesLocked returns core.Attachment.Certificates: the fixed and the leased addresses of each common name. It
// includes the clients that are not connected, so that the ACL applies to the first packet of a client that returns.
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
